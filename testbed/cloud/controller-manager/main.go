// Command controller-manager is the cloud controller manager of the sample cloud, with the
// usual flags:
//
//	controller-manager --cloud-provider sample --cloud-config FILE --cluster-cidr 10.42.0.0/16
//
// The file has the URL of the cloud, see [provider.Config]. deploy.yaml runs it in a cluster,
// on-leader.yaml on Moot's leader.
package main

import (
	"io"
	"os"

	"k8s.io/apimachinery/pkg/util/wait"
	cloudprovider "k8s.io/cloud-provider"
	"k8s.io/cloud-provider/app"
	"k8s.io/cloud-provider/app/config"
	"k8s.io/cloud-provider/names"
	"k8s.io/cloud-provider/options"
	"k8s.io/component-base/cli"
	cliflag "k8s.io/component-base/cli/flag"
	_ "k8s.io/component-base/metrics/prometheus/clientgo" // metrics of requests to the API
	"k8s.io/klog/v2"

	"github.com/mootkube/moot/testbed/cloud/provider"
)

func main() {
	cloudprovider.RegisterCloudProvider(provider.Name, func(config io.Reader) (cloudprovider.Interface, error) {
		return provider.New(config)
	})
	opts, err := options.NewCloudControllerManagerOptions()
	if err != nil {
		klog.Fatalf("make the options: %v", err)
	}
	var flags cliflag.NamedFlagSets
	node := flags.FlagSet("moot").String("moot-node", "", "run the controllers only while this node is Moot's leader; use with --leader-elect=false")
	start := func(c *config.CompletedConfig) cloudprovider.Interface {
		cloud := initialize(c)
		if *node != "" {
			followLeader(c.Client.Discovery().RESTClient(), *node)
		}
		return cloud
	}
	command := app.NewCloudControllerManagerCommand(opts, start, app.DefaultInitFuncConstructors,
		names.CCMControllerAliases(), flags, wait.NeverStop)
	os.Exit(cli.Run(command))
}

// initialize creates the provider that the flags name. The command's interface does not let it
// return an error.
func initialize(c *config.CompletedConfig) cloudprovider.Interface {
	flags := c.ComponentConfig.KubeCloudShared.CloudProvider
	cloud, err := cloudprovider.InitCloudProvider(flags.Name, flags.CloudConfigFile)
	if err != nil {
		klog.Fatalf("start the cloud provider: %v", err)
	}
	if cloud == nil {
		klog.Fatalf("--cloud-provider %s: must be %s", flags.Name, provider.Name)
	}
	return cloud
}
