package kube

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// A service is a Service with the workload that it leads to.
type service struct {
	*object
	backend  *workload
	headless bool
	ports    []servicePort
}

type servicePort struct {
	name           string
	number, target int
}

// A network has what the objects around a workload say about connections to it.
type network struct {
	ports    map[int]int // that its Services have, with their targets
	served   bool        // a Service leads to it
	headless bool        // one of them leads to every port
	isolated bool        // a NetworkPolicy selects it, so only rules admit clients
	rules    []rule
	policies []*field
}

func (c *conversion) readServices() (all []*service) {
	c.each("Service", func(o *object) {
		f := o.get("spec")
		if f.get("selector").empty() {
			o.leave("a Service without a selector has no counterpart; use the other host's own name, or extra-hosts")
			return
		}
		backends := c.selected(o, equalities(f.get("selector")))
		endless := slices.DeleteFunc(slices.Clone(backends), func(w *workload) bool { return !w.endless() })
		if len(endless) == 0 {
			o.leave("it selects no workload of these manifests that keeps running")
			return
		}
		s := &service{object: o, backend: endless[0], headless: f.get("clusterIP").text() == "None"}
		if len(endless) > 1 {
			f.get("selector").leave("it selects %d workloads, and a name leads to one job: %s",
				len(endless), s.backend.spec.Name)
		}
		s.read(f)
		all = append(all, s)
	})
	return all
}

func (s *service) read(f *field) {
	w := s.backend
	w.network.served, w.network.headless = true, w.network.headless || s.headless
	if f.get("publishNotReadyAddresses").flag(false) && w.spec.Network == "private" {
		w.spec.Reachable = "started"
	}
	if s.headless && w.replicas != 1 {
		f.get("clusterIP").leave("the name has one address, which leads to any task, and not one for each")
	} else if address := f.get("clusterIP"); !s.headless && address.text() != "" {
		const why = "the Service keeps its name, but not this address"
		if s.get("metadata", "uid").empty() {
			address.leave(why)
		} else { // the manifest is from the API server, which gives each Service an address
			address.note(why)
		}
	}
	f.get("allocateLoadBalancerNodePorts").flag(true) // they serve only the cloud's balancer
	f.get("clusterIPs").take()                        // it repeats clusterIP
	f.get("type").allow("is no type of a Service with a selector", "ClusterIP", "NodePort", "LoadBalancer")
	f.get("sessionAffinity").allow("each connection goes to the next task", "None")
	f.get("internalTrafficPolicy").allow("connections go to the tasks of all nodes", "Cluster")
	f.get("ipFamilyPolicy").allow("private networks have only IPv4", "SingleStack", "PreferDualStack")
	for _, family := range f.get("ipFamilies").list() {
		family.allow("private networks have only IPv4", "IPv4")
	}
	for _, port := range f.get("ports").list() {
		s.addPort(port)
	}
	var targets []int
	for _, p := range s.ports {
		targets = append(targets, p.target)
	}
	w.setMetrics(s.get("metadata", "annotations"), targets)
}

func (s *service) addPort(f *field) {
	w, protocol := s.backend, cmp.Or(f.get("protocol").text(), "TCP")
	p := servicePort{name: f.get("name").text(), number: f.get("port").number(0)}
	target := f.get("targetPort")
	if target.text() == "" || target.text() == "0" {
		target = f.get("port")
	}
	if p.target = w.portNumber(target); p.target == 0 {
		return
	}
	s.publish(f, p, protocol)
	if protocol != "TCP" {
		f.get("protocol").leave("tasks reach each other only over TCP")
		return
	}
	s.ports = append(s.ports, p)
	if s.headless { // clients dial the pod itself
		p.number = p.target
	}
	switch other := w.network.ports[p.number]; {
	case p.number < 1 || p.number > 65535:
		f.get("port").leave("must be from 1 to 65535")
	case other != 0 && other != p.target:
		f.leave("port %d of %s leads to its port %d already, for all its Services", p.number, w.spec.Name, other)
	case w.spec.Network != "private" && p.number != p.target:
		f.leave("a task on the node's network is reached only at the port on which it listens")
	case w.spec.Network != "private":
		w.port(f, p.target, p.name)
	default:
		put(&w.network.ports, p.number, p.target)
	}
}

// publish opens the ports of a NodePort or a LoadBalancer on the nodes of the tasks.
func (s *service) publish(f *field, p servicePort, protocol string) {
	w, kind := s.backend, s.get("spec", "type")
	if kind.text() != "NodePort" && kind.text() != "LoadBalancer" || w.spec.Network != "private" {
		return
	}
	s.get("spec", "externalTrafficPolicy").take() // the note says where the port is
	port, nodePort := w.port(f, p.target, p.name), f.get("nodePort").number(0)
	if kind.text() == "NodePort" {
		kind.note("the ports are published only on nodes with a task; /dc/svc/%s:PORT lists them", w.spec.Name)
	} else {
		kind.note("the ports are published on the tasks' nodes, so each task needs its own node, and root below 1024; "+
			"for one address, run dcctl address add IP/BITS --service %s", w.spec.Name)
		w.publish(f, port, p.number, protocol)
	}
	if kind.text() == "NodePort" || nodePort != 0 {
		w.publish(f, port, nodePort, protocol)
	}
}

// connect lets every job reach every Service under its names, as far as the policies allow.
func (c *conversion) connect(services []*service) {
	for _, server := range c.workloads {
		server.expose()
	}
	below := map[id][]*workload{} // those whose pods have names below a Service
	for _, w := range c.workloads {
		if key := (id{"Service", w.object.namespace, w.subdomain}); w.spec.Hostname != "" && w.network.served {
			below[key] = append(below[key], w)
		}
	}
	for _, client := range c.workloads {
		if client.spec.Network != "private" {
			continue
		}
		for _, s := range services {
			client.resolve(s, s.Name(), s.backend)
			for _, w := range below[s.id] {
				client.resolve(s, w.spec.Hostname+"."+s.Name(), w)
			}
		}
		slices.Sort(client.spec.Connect)
	}
}

// resolve gives w the names of a Service, or of a pod below one.
func (w *workload) resolve(s *service, name string, server *workload) {
	full := strings.ToLower(name + "." + s.namespace)
	s.budget.keep(full)
	hosts := []string{full, full + ".svc", full + ".svc." + clusterDomain}
	if s.namespace == w.object.namespace {
		hosts = append(hosts, strings.ToLower(name))
	}
	valid, known := w.c.validHosts[full]
	if !known {
		valid = fits(s.get("metadata", "name"), func(trial *spec) {
			trial.Hosts = map[string]string{name: trial.Name, full + ".svc." + clusterDomain: trial.Name}
		})
		put(&w.c.validHosts, full, valid)
	}
	if !valid {
		return
	}
	for _, host := range hosts {
		put(&w.spec.Hosts, host, server.spec.Name)
	}
	// A task reaches itself directly, unless its ports have other numbers for clients.
	if (server != w || w.mapsPorts()) && !slices.Contains(w.spec.Connect, server.spec.Name) {
		w.spec.Connect = append(w.spec.Connect, server.spec.Name)
	}
}

func (w *workload) mapsPorts() bool {
	for dialled, listening := range w.spec.PortMap {
		if dialled != listening {
			return true
		}
	}
	return false
}

// expose sets who reaches the workload, and at which ports.
func (w *workload) expose() {
	s, n := &w.spec, &w.network
	if s.Network != "private" {
		return
	}
	w.checkOutsideClients()
	if !n.served {
		return
	}
	s.Expose, s.PortMap = "all", maps.Clone(n.ports)
	if n.headless {
		for _, number := range slices.Concat(slices.Collect(maps.Values(s.Ports)), n.rulePorts()) {
			put(&s.PortMap, number, cmp.Or(s.PortMap[number], number))
		}
	}
	clients := w.admit()
	if !w.mapsPorts() && !n.limitsPorts() {
		s.PortMap = nil
	}
	for _, client := range clients {
		if client != w || w.mapsPorts() {
			s.Accept = append(s.Accept, client.spec.Name)
		}
	}
	slices.Sort(s.Accept)
}
