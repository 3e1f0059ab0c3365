package jobspec

import (
	"fmt"
	"maps"
	"path"
	"slices"

	"missingos/srv/dc/policy"
)

// This file has the keys that give a container its secrets elsewhere than in /run/secrets.

func checkSecretVariable(name, secret string) error {
	if !IsVariableName(name) {
		return fmt.Errorf("%.80q is not the name of a variable", name)
	}
	return policy.CheckSecretName(secret)
}

func checkSecretPath(name, secret string) error {
	if err := checkTargetBy(Within, name); err != nil {
		return fmt.Errorf("%.80s: %w", name, err)
	}
	if name != path.Clean(name) {
		return fmt.Errorf("write %.80q as %.80s", name, path.Clean(name))
	}
	return policy.CheckSecretName(secret)
}

// checkSecretUses takes the paths of the other mounts. Only the names in secrets are checked against the submitter's
// rights, so every use must be listed there.
func (p *parser) checkSecretUses(mounted []string) error {
	s, d := p.spec, &p.spec.Docker
	for _, use := range []struct {
		key     string
		secrets map[string]string
	}{{"secret-env", d.SecretEnv}, {"secret-paths", d.SecretPaths}} {
		where := p.seen[use.key]
		if where == (at{}) { // a program has inherited the key
			where = p.seen["name"]
		}
		for _, name := range slices.Sorted(maps.Keys(use.secrets)) {
			_, inEnv := s.Env[name]
			switch secret := use.secrets[name]; {
			case !slices.Contains(s.Secrets, secret):
				return refuse(where, "%s: %.80s: add %s to secrets", use.key, name, secret)
			case inEnv && p.given["env."+name].at != at{}:
				return refuse(where, "%s: %.80s is also in env", use.key, name)
			case slices.Contains(mounted, name) || slices.Contains(s.Tmpfs, name):
				return refuse(where, "%s: two things are mounted at %.80s", use.key, name)
			}
		}
	}
	return nil
}
