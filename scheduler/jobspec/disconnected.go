package jobspec

import "fmt"

func (s *Spec) disconnected() value {
	return scalar(textForm, &s.KeepDisconnected, func(v string) (bool, error) {
		if v != "kill" && v != "keep" {
			return false, fmt.Errorf("%.60q is neither kill nor keep", v)
		}
		return v == "keep", nil
	}, func(keep bool) string { return map[bool]string{true: "keep", false: "kill"}[keep] })
}

func (p *parser) checkDisconnected() error {
	if !p.spec.KeepDisconnected {
		return nil
	}
	where := p.seen["disconnected"]
	if !p.spec.Kind.Endless() {
		return refuse(where, "disconnected: keep is only for the types service and system")
	}
	for _, v := range p.spec.Volumes {
		if v.Exclusive {
			return refuse(where,
				"disconnected: with keep a task may run twice, so it cannot have the exclusive volume %.80s", v.Target)
		}
		if v.Local != "" {
			return refuse(where,
				"disconnected: keep is for services without state, so it cannot have the local volume %.80s", v.Target)
		}
	}
	return nil
}
