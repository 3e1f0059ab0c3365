package kube

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

// addPorts names the ports that a container declares. Like Kubernetes, we need no declaration to reach one.
func (w *workload) addPorts(k *container) {
	for _, f := range k.get("ports").list() {
		number, name := f.get("containerPort").number(0), f.get("name").text()
		protocol := f.get("protocol")
		protocol.allow("only TCP and UDP are carried", "TCP", "UDP")
		if _, known := w.portNames[name]; name != "" && !known {
			put(&w.portNames, name, number)
		}
		port := w.port(f, number, name)
		if host := f.get("hostPort").number(0); host != 0 && w.spec.Network == "private" {
			w.publish(f.get("hostPort"), port, host, protocol.text())
		}
	}
}

// port returns the name of a port in the spec, which it adds if need be. It returns "" if it has left f over.
func (w *workload) port(f *field, number int, wish string) string {
	s := &w.spec
	for name, n := range s.Ports {
		if n == number {
			return name
		}
	}
	if number < 1 || number >= dc.FirstDynamicPort || len(s.Ports) == jobspec.MaxPorts {
		f.leave("a spec names up to %d ports (MaxPorts), from 1 to %d", jobspec.MaxPorts, dc.FirstDynamicPort-1)
		return ""
	}
	name := strings.ReplaceAll(wish, "-", "_")
	plain := name != "" && name[0] >= 'a' && strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_") == ""
	if !plain || s.Ports[name] != 0 || strings.HasPrefix(name, "port") {
		name = fmt.Sprint("port", number)
	}
	put(&s.Ports, name, number)
	return name
}

// portNumber reads a number, or the name of a container's port. It returns 0 if it has left f over.
func (w *workload) portNumber(f *field) int {
	n, err := strconv.ParseUint(f.text(), 10, 16)
	number := int(n)
	if err != nil {
		number = w.portNames[f.text()]
	}
	if number < 1 || number > 65535 {
		f.leave("%s has no such port", w.object.Name())
		return 0
	}
	return number
}

// namedPort is the spec's name for the port that f refers to, or "".
func (w *workload) namedPort(f *field) string {
	if number := w.portNumber(f); number != 0 {
		return w.port(f, number, "")
	}
	return ""
}

// publish opens a port on the task's node. With the number 0, the node chooses.
func (w *workload) publish(f *field, port string, number int, protocol string) {
	word := jobspec.Publication{Port: jobspec.Port{Number: number}, UDP: protocol == "UDP"}.String()
	if port == "" || slices.Contains(strings.Fields(w.spec.Publish[port]), word) {
		return
	}
	all := map[string]string{port: strings.TrimSpace(w.spec.Publish[port] + " " + word)}
	for name, words := range w.spec.Publish {
		all[name] = cmp.Or(all[name], words)
	}
	if fits(f, func(s *spec) { s.Ports, s.Publish = w.spec.Ports, all }) {
		w.spec.Publish = all
	}
}

// setMetrics follows the annotations by which a Prometheus usually finds its targets. ports are those that it would
// scrape if the annotations name none.
func (w *workload) setMetrics(annotations *field, ports []int) {
	scrape := annotations.get("prometheus.io/scrape")
	port, path := annotations.get("prometheus.io/port"), annotations.get("prometheus.io/path")
	if !scrape.flag(false) {
		return
	}
	annotations.get("prometheus.io/scheme").allow("metrics are scraped without TLS", "http")
	m := metrics{Path: "/" + strings.TrimPrefix(cmp.Or(path.text(), "/metrics"), "/")}
	if port.exists() {
		m.Port = w.namedPort(port)
	} else if len(ports) == 1 {
		m.Port = w.port(scrape, ports[0], "")
	}
	if m.Port == "" || w.spec.Metrics != (metrics{}) && w.spec.Metrics != m {
		scrape.leave("a job has one port for metrics; name it in the spec")
	} else if fits(scrape, func(s *spec) { s.Ports, s.Metrics = w.spec.Ports, m }) {
		w.spec.Metrics = m
	}
}
