package jobspec

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
)

// SecretFile returns the name in /run/secrets of one of the secrets.
func (s *Spec) SecretFile(name string) string { return cmp.Or(s.SecretFiles[name], name) }

func (s *Spec) secrets() value {
	return list(listForm, &s.Secrets, func(item string) (string, error) {
		file, name, renamed := strings.Cut(item, "=")
		if !renamed {
			name = file
		}
		switch {
		case len(s.Secrets) == dc.MaxJobSecrets:
			return name, fmt.Errorf("more than %d (MaxJobSecrets)", dc.MaxJobSecrets)
		case slices.Contains(s.Secrets, name):
			return name, fmt.Errorf("%s is given twice", name)
		case slices.ContainsFunc(s.Secrets, func(other string) bool { return s.SecretFile(other) == file }):
			return name, fmt.Errorf("the file %s is given twice", file)
		case renamed && s.SecretFiles == nil:
			s.SecretFiles = map[string]string{name: file}
		case renamed:
			s.SecretFiles[name] = file
		}
		return name, cmp.Or(policy.CheckSecretName(name), policy.CheckSecretName(file))
	}, func(name string) string {
		if file, renamed := s.SecretFiles[name]; renamed {
			return file + "=" + name
		}
		return name
	})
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
