package config

import (
	"encoding/json"
	"fmt"

	"sigs.k8s.io/yaml"

	"github.com/mootkube/moot/node/datadir"
	"github.com/mootkube/moot/node/join"
)

// keepLegacyValues preserves the name and networks of a member that joined with an older version,
// which parsed the configuration file differently. That version applied YAML's types, so the node
// name 007 became 7 and on became true. It also used only the last entry of a list of networks.
func (c *Config) keepLegacyValues(m *datadir.Membership) {
	var name any
	digits := func(d *json.Decoder) *json.Decoder { d.UseNumber(); return d }
	if yaml.Unmarshal([]byte(c.NodeName), &name, digits) == nil && fmt.Sprint(name) == m.Name {
		c.NodeName = m.Name
	}
	if (join.Networks{First: c.ClusterCIDR.Second}) == m.ClusterCIDR {
		c.ClusterCIDR = m.ClusterCIDR
	}
	if (join.Networks{First: c.ServiceCIDR.Second}) == m.ServiceCIDR {
		c.ServiceCIDR = m.ServiceCIDR
	}
}
