package jobspec

import (
	"slices"
	"strings"
	"testing"
)

func TestKeysOfOtherSchedulersLeadToOurs(t *testing.T) {
	for text, says := range map[string]string{
		"cmd: a": `did you mean "command"?`, "replicas: 2": `"count"`, "cron: '@daily'": `"schedule"`,
		"depends_on: [db]": `"after"`, "nodeSelector: {a: b}": `"constraints"`, "apiVersion: v1": "Kubernetes",
		"services: {}": "dcctl compose up", shebang + "#dc replicas=2": `"count"`,
	} {
		_, err := Read([]byte(text), nil)
		if err == nil || !strings.Contains(err.Error(), says) || strings.Contains(err.Error(), "known are") {
			t.Errorf("%q: got %v, want a refusal with %q", text, err, says)
		}
	}
	for foreign, ours := range ourKeys {
		named := func(name string) bool {
			return slices.ContainsFunc(defaultKeys(), func(k key) bool { return strings.Split(k.name, ".")[0] == name })
		}
		if !named(ours) || named(foreign) || plainKey(foreign) != foreign {
			t.Errorf("%s cannot lead to %s", foreign, ours)
		}
	}
}
