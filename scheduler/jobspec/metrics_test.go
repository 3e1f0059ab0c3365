package jobspec

import (
	"errors"
	"strings"
	"testing"

	"missingos/srv/dc"
)

func TestThePathOfMetricsInEachFormOfASpec(t *testing.T) {
	const head, script = "command: [a]\nports: [http]\nmetrics: ", shebang + "#dc ports=http metrics="
	for text, want := range map[string]struct {
		path  string
		gated bool
	}{
		head + "http":         {"", false},
		head + "{port: http}": {"", false},
		head + "{port: http, path: /actuator/prometheus}": {"/actuator/prometheus", true},
		head + "http/v1/metrics?format=prometheus":        {"/v1/metrics?format=prometheus", true},
		script + "http/":                    {"/", true},
		script + "http/a\n#dc metrics=http": {"", true}, // a script is kept as it is
	} {
		sub := read(t, text)
		kept, err := ParseKept(sub.Text, sub.Sbatch)
		if err != nil || kept.Metrics != "http" || kept.MetricsPath != want.path {
			t.Errorf("%q is kept as %q, with the error %v", text, sub.Text, err)
		}
		err = sub.CheckFormat016(func() error { return dc.Unsupported })
		if errors.Is(err, dc.Unsupported) != want.gated {
			t.Errorf("%q before the upgrade is finalized: %v", text, err)
		}
	}
	for value, says := range map[string]string{
		"{path: /m}": "name one of the ports", "{port: http, path: m}": "a path such as", "{port: web}": "add ports",
		"{port: http, path: /50%}": "%25", "{port: http, pth: /m}": `did you mean "path"`, "[http]": "a single value",
	} {
		if _, err := Read([]byte(head+value), nil); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: got %v, want a refusal with %q", value, err, says)
		}
	}
}
