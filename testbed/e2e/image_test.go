package e2e

import (
	"path/filepath"
	"strings"
	"testing"
)

// An image imported through a pipe runs by its digest, without a registry, and stays until it is
// explicitly removed.
func TestImageWithoutRegistry(t *testing.T) {
	t.Parallel()
	s := newSpace(t)
	const repository = "moot.example/piped"
	archive := filepath.Join(t.TempDir(), "piped.tar")
	runBed(t, "image", "build", "--name", repository+":v1", "--path", "/piped", binary("testbed-web"), archive)
	contains(t, "imported", s.must(readFile(t, archive), "moot", "image", "import", "-"), repository+":v1")

	digest := ""
	for _, image := range decode[[]struct {
		Name, Digest string
		Pinned       bool
	}](t, shell(t, "moot image ls -o json")) {
		if image.Name == repository+":v1" && image.Pinned {
			digest = image.Digest
		}
	}
	if digest == "" {
		t.Fatalf("%s:v1 is not listed as pinned", repository)
	}
	s.apply(`
apiVersion: v1
kind: Pod
metadata: {name: piped}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: web, image: "` + repository + "@" + digest + `", args: [sleep, "3600"]}]
`)
	s.wait("condition=Ready", "pod/piped")
	_, err := tryOn(t.Context(), "", "moot", "image", "rm", repository+":v1")
	if err == nil || !strings.Contains(err.Error(), "used by pod "+s.name+"/piped") {
		t.Errorf("remove the image of a running pod: %v", err)
	}
	s.kubectl("delete", "pod", "piped")
	equal(t, "removed", s.must("", "moot", "image", "rm", repository+":v1"), repository+":v1")
	if out := shell(t, "moot image ls"); strings.Contains(out, repository) {
		t.Errorf("still there:\n%s", out)
	}
}
