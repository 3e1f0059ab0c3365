package kube

import (
	"cmp"
	"slices"
	"strings"

	"missingos/scheduler/jobspec"
)

// A probe is a check with the times that Kubernetes gives it, in seconds.
type probe struct {
	check
	delay, period, failures int
}

// implies tells whether a task that passes p also passes other.
func (p *probe) implies(other *probe) bool {
	if other.TCP != "" {
		return other.TCP == cmp.Or(p.Port, p.TCP, p.GRPC)
	}
	return p.HTTP == other.HTTP && p.Port == other.Port && p.GRPC == other.GRPC &&
		slices.Equal(p.Command, other.Command)
}

// setProbes converts a container's three probes into two checks. A startup probe becomes the time for which the
// liveness check may fail at first, and stands in for a missing readiness probe.
func (w *workload) setProbes(k *container) {
	if k.once {
		return
	}
	ready, live := w.probe(k, "readinessProbe"), w.probe(k, "livenessProbe")
	startup := w.probe(k, "startupProbe")
	if live != nil {
		grace := live.delay
		if startup != nil {
			grace = max(grace, startup.delay+startup.period*startup.failures)
		}
		k.Live, k.Live.Grace = live.check, seconds(grace)
	} else if startup != nil {
		k.get("startupProbe").leave("without a liveness probe, a task that never passes it is not restarted")
	}
	if startup != nil && live != nil && ready != nil && !live.implies(startup) && !ready.implies(startup) {
		k.get("startupProbe").leave("it checks something else than the other probes, and only its time is kept")
	}
	switch ready = cmp.Or(ready, startup); {
	case !w.endless(): // nothing asks whether it is ready
	case ready != nil:
		if k.Health = ready.check; ready.delay > 0 {
			k.Health.Grace = seconds(ready.delay)
		}
	case k.program == nil:
		k.Health.Disable = true // Kubernetes ignores the image's Healthcheck
	}
}

// probe returns nil if the container has none that can be used.
func (w *workload) probe(k *container, key string) *probe {
	f := k.get(key)
	if f.empty() {
		return nil
	}
	// Kubernetes takes 0 for the default.
	p := &probe{delay: f.get("initialDelaySeconds").number(0), period: cmp.Or(f.get("periodSeconds").number(0), 10)}
	p.Interval, p.Timeout = seconds(p.period), seconds(cmp.Or(f.get("timeoutSeconds").number(0), 1))
	p.failures = cmp.Or(f.get("failureThreshold").number(0), 3)
	if p.Failures = min(p.failures, jobspec.MaxRetries); p.Failures < p.failures && key != "startupProbe" {
		f.get("failureThreshold").leave("a check counts up to %d failures (MaxRetries)", jobspec.MaxRetries)
	}
	f.get("successThreshold").allow("one success makes a task ready", "0", "1")
	switch http := f.get("httpGet"); {
	case http.exists() && http.get("scheme").text() == "HTTPS":
		http.leave("checks do not speak TLS, so the spec only connects to the port")
		p.TCP = w.namedPort(http.get("port"))
	case http.exists():
		http.get("scheme").allow("must be HTTP or HTTPS", "HTTP")
		p.HTTP, p.Port = "/"+strings.TrimPrefix(http.get("path").text(), "/"), w.namedPort(http.get("port"))
	case f.get("tcpSocket").exists():
		p.TCP = w.namedPort(f.get("tcpSocket", "port"))
	case f.get("grpc").exists():
		p.GRPC = w.namedPort(f.get("grpc", "port"))
	default:
		p.Command = literalEnvironment(k).words(f.get("exec", "command"))
	}
	if cmp.Or(p.Port, p.TCP, p.GRPC) == "" && len(p.Command) == 0 {
		f.leave("has neither a port nor a command to check")
		return nil
	}
	if !fits(f, func(s *spec) { s.Ports, s.Live = w.spec.Ports, p.check }) {
		return nil
	}
	return p
}
