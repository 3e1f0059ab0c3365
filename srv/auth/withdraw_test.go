package auth

import (
	"testing"

	"missingos/srv/dc/policy"
)

func TestDisablingAnAdministratorWithdrawsNothing(t *testing.T) {
	for _, text := range []string{"", "deny group:all admin /dc"} {
		inWorld(t, func(w *world) {
			hostJob := policy.Submission{Subject: adaUID, UID: adaUID, Host: true}
			w.must(w.change("groups/admin root\nada"), w.change("policy "+text), w.change("users/ada/ctl disable"))
			w.beat()
			if why := w.cache.Rules().Voids(hostJob); why != "" {
				w.Errorf("with the policy %q: %s", text, why)
			}
			w.must(w.change("groups/admin root"))
			w.beat()
			if w.cache.Rules().Voids(hostJob) == "" {
				w.Errorf("with the policy %q, a disabled user who leaves admin keeps host jobs", text)
			}
		})
	}
}
