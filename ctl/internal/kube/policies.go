package kube

import (
	"maps"
	"slices"
)

// A rule of a NetworkPolicy admits some clients to some ports.
type rule struct {
	anybody bool // also from outside the cluster
	clients map[*workload]bool
	anyPort bool
	ports   []int
}

func (r rule) admits(client *workload, port int) bool {
	return (r.anybody || r.clients[client]) && (r.anyPort || slices.Contains(r.ports, port))
}

func (c *conversion) addNetworkPolicy(o *object) {
	f := o.get("spec")
	for _, item := range f.get("policyTypes").list() {
		item.allow("must be Ingress or Egress", "Ingress", "Egress")
	}
	types := f.get("policyTypes").texts()
	if len(types) == 0 {
		if types = []string{"Ingress"}; len(f.get("egress").list()) > 0 {
			types = append(types, "Egress")
		}
	}
	for _, w := range c.selected(o, labelSelector(f.get("podSelector"))) {
		if w.spec.Network != "private" {
			f.get("podSelector").leave("anybody can connect to %s, which is on the node's network", w.spec.Name)
		}
		if slices.Contains(types, "Ingress") {
			w.network.isolated, w.network.policies = true, append(w.network.policies, f.get("ingress"))
			for _, item := range f.get("ingress").list() {
				w.network.rules = append(w.network.rules, w.readRule(item))
			}
		}
		everywhere := func(f *field) bool { return len(f.get("to").list())+len(f.get("ports").list()) == 0 }
		if slices.Contains(types, "Egress") && !slices.ContainsFunc(f.get("egress").list(), everywhere) {
			w.spec.Egress = false
			f.get("egress").leave("%s reaches all Services and nothing outside; adjust its connect and egress",
				w.spec.Name)
		}
	}
}

func (w *workload) readRule(f *field) rule {
	peers, ports := f.get("from").list(), f.get("ports").list()
	r := rule{anybody: len(peers) == 0, anyPort: len(ports) == 0, clients: map[*workload]bool{}}
	for _, port := range ports {
		if protocol := port.get("protocol").text(); protocol != "" && protocol != "TCP" {
			port.take() // nothing else arrives from other tasks
		} else if !port.get("port").exists() {
			r.anyPort = true
		} else {
			r.ports = append(r.ports, w.portNumber(port.get("port")))
		}
	}
	for _, peer := range peers {
		pods, namespaces := peer.get("podSelector"), peer.get("namespaceSelector")
		if !pods.exists() && !namespaces.exists() {
			continue
		}
		ofPods, ofNamespaces := labelSelector(pods), labelSelector(namespaces)
		f.object.budget.spend(len(w.c.workloads) * (ofPods.cost() + ofNamespaces.cost()))
		for _, client := range w.c.workloads {
			inReach := client.object.namespace == w.object.namespace
			if namespaces.exists() {
				inReach = ofNamespaces.matches(w.c.namespaceLabels(client.object.namespace))
			}
			r.clients[client] = r.clients[client] || inReach && ofPods.matches(client.labels)
		}
	}
	return r
}

func (c *conversion) namespaceLabels(name string) map[string]string {
	labels := map[string]string{}
	if o := c.byID[id{"Namespace", defaultNamespace, name}]; o != nil {
		labels = o.get("metadata", "labels").textMap()
	}
	labels["kubernetes.io/metadata.name"] = name
	return labels
}

func (n *network) admits(client *workload, port int) bool {
	return !n.isolated || slices.ContainsFunc(n.rules, func(r rule) bool { return r.admits(client, port) })
}

func (n *network) limitsPorts() bool {
	return slices.ContainsFunc(n.rules, func(r rule) bool { return !r.anyPort })
}

func (n *network) rulePorts() (all []int) {
	for _, r := range n.rules {
		all = append(all, r.ports...)
	}
	return slices.DeleteFunc(all, func(port int) bool { return port == 0 })
}

// admit closes the ports in PortMap that no client may reach, and returns the clients that may reach one. All of them
// then reach all that are open, which is left over if the policies tell them apart.
func (w *workload) admit() (clients []*workload) {
	n, open := &w.network, map[int]bool{}
	w.object.budget.spend(len(w.c.workloads) * (1 + len(w.spec.PortMap)) * (1 + len(n.rules) + len(n.rulePorts())))
	for _, client := range w.c.workloads {
		admitted := n.admits(client, 0) // at any port
		for _, port := range w.spec.PortMap {
			if n.admits(client, port) {
				admitted, open[port] = true, true
			}
		}
		if admitted && client.spec.Network == "private" {
			clients = append(clients, client)
		}
	}
	maps.DeleteFunc(w.spec.PortMap, func(_, port int) bool { return !open[port] })
	for port := range open {
		if slices.ContainsFunc(clients, func(client *workload) bool { return !n.admits(client, port) }) {
			n.leavePolicies("a job in the accept of %s reaches all ports in its port-map", w.spec.Name)
		}
	}
	return clients
}

// checkOutsideClients reports a policy that restricts a published port, which anybody reaches here, or that closes the
// port of a route. Any client that a rule admits may be the old cluster's ingress.
func (w *workload) checkOutsideClients() {
	for _, route := range w.spec.Ingress {
		opens := func(r rule) bool { return r.anyPort || slices.Contains(r.ports, w.spec.Ports[route.Port]) }
		if w.network.isolated && !slices.ContainsFunc(w.network.rules, opens) {
			w.network.leavePolicies("the ingress reaches the port %s of %s", route.Port, w.spec.Name)
		}
	}
	for port := range w.spec.Publish {
		if !w.network.admits(nil, w.spec.Ports[port]) {
			w.network.leavePolicies("anybody can connect to the published port %s of %s", port, w.spec.Name)
		}
	}
}

func (n *network) leavePolicies(format string, args ...any) {
	for _, f := range n.policies {
		f.leave(format, args...)
	}
}
