package jobspec

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"missingos/srv/dc"
)

func TestSecretsInASpec(t *testing.T) {
	closed := func() error { return dc.Unsupported }
	for _, text := range []string{"command: [a]\nsecrets: [db, tls.key]", shebang + "#dc secrets=db,tls.key"} {
		s := read(t, text).Spec
		if !slices.Equal(s.Secrets, []string{"db", "tls.key"}) || len(s.Requires()) != 1 {
			t.Errorf("%q has the secrets %q and requires %v", text, s.Secrets, s.Requires())
		}
		if _, err := ReadWithTrees([]byte(text), closed, nil); !errors.Is(err, dc.Unsupported) {
			t.Errorf("%q during an upgrade: got %v, want unsupported", text, err)
		}
	}
	for directives, says := range map[string]string{
		"secrets=../db":   "invalid secret name",
		"secrets=.dc":     "invalid secret name",
		"secrets=db,db":   "twice",
		"secrets=db host": "sandbox",
		"secrets=a,b,c,d,e,f,g,h,i,j,k,l,m,n,o,p,q": "MaxJobSecrets",
	} {
		_, err := ReadWithTrees([]byte(shebang+"#dc "+directives), func() error { return nil }, nil)
		if err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: got %v, want %q", directives, err, says)
		}
	}
}
