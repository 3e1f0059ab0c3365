package jobspec

import (
	"cmp"
	"fmt"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
)

func (s *Spec) secrets() value {
	return list(listForm, &s.Secrets, func(name string) (string, error) {
		switch {
		case len(s.Secrets) == dc.MaxJobSecrets:
			return name, fmt.Errorf("more than %d (MaxJobSecrets)", dc.MaxJobSecrets)
		case slices.Contains(s.Secrets, name):
			return name, fmt.Errorf("%s is given twice", name)
		}
		return name, policy.CheckSecretName(name)
	}, same)
}

func (p *parser) checkSecrets() error {
	where, said := p.seen["secrets"]
	if said {
		p.newer = cmp.Or(p.newer, fmt.Sprintf("line %d: secrets", where.line))
	}
	if p.spec.Host && len(p.spec.Secrets) > 0 {
		return refuse(where, "secrets need a sandbox: leave out host")
	}
	return nil
}
