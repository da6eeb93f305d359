package sched

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/component-helpers/auth/rbac/validation"
	"k8s.io/kubernetes/plugin/pkg/auth/authorizer/rbac/bootstrappolicy"

	"github.com/mootkube/moot/sched/scaler"
)

// TestLeaderPermissions finds the calls of typed clients and informers in the source, and checks
// that the leader may make them. It does not see calls inside upstream's code, calls on a
// resource client from another function, or subresources that are not string literals.
func TestLeaderPermissions(t *testing.T) {
	allowed := LeaderRules()
	upstream := slices.Collect(maps.Values(LeaderUpstreamRoles()))
	for _, role := range bootstrappolicy.ClusterRoles() {
		if slices.Contains(upstream, role.Name) {
			allowed = append(allowed, role.Rules...)
		}
	}
	own, _ := filepath.Glob("*.go") // fails only on a bad pattern
	below, _ := filepath.Glob("*/*.go")
	var calls []apiCall
	for _, path := range slices.Concat(own, below) {
		if !strings.HasSuffix(path, "_test.go") {
			calls = append(calls, findAPICalls(t, path, nil)...)
		}
	}
	if len(calls) == 0 {
		t.Fatal("found no API calls")
	}
	for _, call := range calls {
		_, missing := validation.Covers(allowed, []rbacv1.PolicyRule{call.needs})
		for _, rule := range missing {
			t.Errorf("%s: the leader may not %s %s in API group %q: add it to LeaderRules in sched/permissions.go",
				call.at, rule.Verbs[0], rule.Resources[0], rule.APIGroups[0])
		}
	}
}

func TestFindAPICalls(t *testing.T) {
	for code, want := range map[string]string{
		`c.BatchV1().Jobs(ns).Delete(ctx, name, o)`:                   "delete batch/jobs",
		`c.CoreV1().Pods(ns).Patch(ctx, "a", kind, d, o, "status")`:   "patch /pods/status",
		`c.CoreV1().Nodes().UpdateStatus(ctx, n, o)`:                  "update /nodes/status",
		`c.PolicyV1().Evictions(ns).Evict(ctx, e)`:                    "create /pods/eviction",
		`x, l := 1, c.CoordinationV1().Leases(ns); l.Get(ctx, x, o)`:  "get coordination.k8s.io/leases",
		`c.CoreV1().Secrets(ns).Get(ctx, scaler.ProviderSecret, o)`:   "get /secrets " + scaler.ProviderSecret,
		`f.Storage().V1().StorageClasses().Lister()`:                  "list,watch storage.k8s.io/storageclasses",
		`discoveryinformers.NewFilteredEndpointSliceInformer(c, nil)`: "list,watch discovery.k8s.io/endpointslices",
		`lister.Get(name)`: "",
	} {
		var got []string
		for _, call := range findAPICalls(t, "test.go", "package p; func f() { "+code+" }") {
			got = append(got, strings.Join(call.needs.Verbs, ","), call.needs.APIGroups[0]+"/"+call.needs.Resources[0])
			got = append(got, call.needs.ResourceNames...)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, want %q", code, got, want)
		}
	}
}

// apiCall is a place in the source and the permission that it needs.
type apiCall struct {
	at    token.Position
	needs rbacv1.PolicyRule
}

var (
	versionedGroup = regexp.MustCompile(`^(\w*)V\d+((alpha|beta)\d+)?$`) // CoreV1, or V1 of an informer factory
	newInformer    = regexp.MustCompile(`^New(?:Filtered)?(\w+)Informer$`)

	// objectNames are the constants that name objects in LeaderRules. A function that mentions
	// one is assumed to access only that object.
	objectNames = map[string]string{"ProviderSecret": scaler.ProviderSecret, "StatusConfigMap": scaler.StatusConfigMap}
)

// findAPICalls parses source, or the file at path if source is nil.
func findAPICalls(t *testing.T, path string, source any) (calls []apiCall) {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	for _, decl := range file.Decls {
		variables := map[string]ast.Expr{}
		var names []string
		var found []apiCall
		for node := range ast.Preorder(decl) {
			switch node := node.(type) {
			case *ast.Ident:
				if name, ok := objectNames[node.Name]; ok {
					names = append(names, name)
				}
			case *ast.AssignStmt:
				for i, value := range node.Rhs {
					if variable, ok := node.Lhs[i].(*ast.Ident); ok {
						variables[variable.Name] = value
					}
				}
			case *ast.CallExpr:
				if group, resource, verbs := permissionFor(node, variables); verbs != nil {
					needs := rbacv1.PolicyRule{APIGroups: []string{apiGroup(group)}, Resources: []string{strings.ToLower(resource)}, Verbs: verbs}
					found = append(found, apiCall{files.Position(node.Pos()), needs})
				}
			}
		}
		for _, call := range found {
			call.needs.ResourceNames = names
			calls = append(calls, call)
		}
	}
	return calls
}

// permissionFor returns no verbs if call does not access the API.
func permissionFor(call *ast.CallExpr, variables map[string]ast.Expr) (group, resource string, verbs []string) {
	// back splits a method call, or a variable with its result, into method and receiver.
	back := func(e ast.Expr) (string, ast.Expr) {
		if variable, ok := e.(*ast.Ident); ok {
			e = variables[variable.Name]
		}
		if call, ok := e.(*ast.CallExpr); ok {
			if selector, ok := call.Fun.(*ast.SelectorExpr); ok {
				return selector.Sel.Name, selector.X
			}
		}
		return "", nil
	}
	method, receiver := back(call)
	second, rest := back(receiver)
	third, _ := back(rest)

	// coreinformers.NewNodeInformer(…)
	if pkg, ok := receiver.(*ast.Ident); ok && strings.HasSuffix(pkg.Name, "informers") && newInformer.MatchString(method) {
		plural, _ := meta.UnsafeGuessKindToResource(schema.GroupVersionKind{Kind: newInformer.FindStringSubmatch(method)[1]})
		return strings.TrimSuffix(pkg.Name, "informers"), plural.Resource, []string{"list", "watch"}
	}
	// factory.Core().V1().Nodes()
	if m := versionedGroup.FindStringSubmatch(second); m != nil && m[1] == "" {
		return third, method, []string{"list", "watch"}
	}
	// client.CoreV1().Nodes().Delete(…)
	m := versionedGroup.FindStringSubmatch(third)
	if m == nil || m[1] == "" {
		return "", "", nil
	}
	if method == "Evict" {
		return "core", "pods/eviction", []string{"create"}
	}
	group, resource = m[1], second
	if verb, ok := strings.CutSuffix(method, "Status"); ok {
		method, resource = verb, resource+"/status"
	}
	switch method {
	case "Apply":
		return group, resource, []string{"create", "patch"}
	case "Patch":
		if subresource, ok := call.Args[len(call.Args)-1].(*ast.BasicLit); ok {
			resource += "/" + strings.Trim(subresource.Value, `"`)
		}
	}
	return group, resource, []string{strings.ToLower(method)}
}

// apiGroup expands a group's name in client-go, such as Storage, to storage.k8s.io.
func apiGroup(short string) string {
	for _, version := range scheme.Scheme.PrioritizedVersionsAllGroups() {
		if first, _, _ := strings.Cut(version.Group, "."); strings.EqualFold(first, short) {
			return version.Group
		}
	}
	return "" // core
}
