package kube

import (
	"path"
	"slices"
	"strconv"
	"strings"
)

// addIngress gives each path of an Ingress to the job behind its Service.
func (c *conversion) addIngress(o *object, services []*service) {
	f := o.get("spec")
	certificates := map[string]*field{} // the names of Secrets, by host
	for _, tls := range f.get("tls").list() {
		for _, host := range tls.get("hosts").texts() {
			certificates[host] = tls.get("secretName")
		}
	}
	for _, rule := range f.get("rules").list() {
		host := rule.get("host").text()
		for _, item := range rule.get("http", "paths").list() {
			w, port := backend(item.get("backend"), services)
			if w == nil {
				item.take()
				continue
			}
			o.bearsOn(w)
			r := route{Host: host, Path: item.get("path").text(), Port: port}
			item.get("pathType").allow("a route also matches longer paths", "Prefix", "ImplementationSpecific")
			if r.Path == "/" {
				r.Path = ""
			}
			_, domain, _ := strings.Cut(host, ".")
			for _, name := range []*field{certificates["*."+domain], certificates[host]} {
				if name != nil && name.text() != "" {
					r.Secret = w.wholeSecret(name, name.text(), "tls.key", "tls.crt")
				}
			}
			w.addRoute(item, r)
		}
	}
	if fallback := f.get("defaultBackend"); fallback.exists() {
		if w, _ := backend(fallback, services); w != nil {
			o.bearsOn(w)
		}
		fallback.leave("every route needs a host")
	}
}

func (w *workload) addRoute(f *field, r route) {
	same := func(other route) bool {
		return other.Host == r.Host && path.Join("/", other.Path) == path.Join("/", r.Path)
	}
	for _, other := range w.c.workloads {
		if slices.ContainsFunc(other.spec.Ingress, same) {
			f.leave("%s has this host and path already", other.spec.Name)
			return
		}
	}
	routes := append(slices.Clone(w.spec.Ingress), r)
	if fits(f, func(s *spec) { s.Ports, s.Ingress = w.spec.Ports, routes }) {
		w.spec.Ingress = routes
	}
}

// backend finds the workload and the name of its port. It returns nil if it has left f over.
func backend(f *field, services []*service) (*workload, string) {
	name, port := f.get("service", "name"), f.get("service", "port", "number")
	if !port.exists() {
		port = f.get("service", "port", "name")
	}
	if !name.exists() { // as before networking.k8s.io/v1
		name, port = f.get("serviceName"), f.get("servicePort")
	}
	f.object.budget.spend(len(services))
	for _, s := range services {
		if s.namespace != f.object.namespace || s.Name() != name.text() {
			continue
		}
		f.object.budget.spend(visitCost * len(s.ports))
		for _, p := range s.ports {
			if port.text() != strconv.Itoa(p.number) && port.text() != p.name {
				continue
			}
			if named := s.backend.port(f, p.target, p.name); named != "" {
				return s.backend, named
			}
		}
	}
	f.leave("no Service of these manifests leads from that port to a workload")
	return nil, ""
}
