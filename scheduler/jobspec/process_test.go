package jobspec

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc"
)

func TestUserArgsStopSignalAndDisconnected(t *testing.T) {
	const image = "image: /dc/data/i\n"
	shut := func() error { return dc.Unsupported }
	for text, canonical := range map[string]string{
		image + "user: postgres":                         "user: postgres",
		image + "user: 70":                               "user: 70",
		shebang + "#dc user=70:71":                       `user: "70:71"`,
		image + "args: [-c, 'a b']":                      `args: ["-c", "a b"]`,
		image + "args: -c 'a b'":                         `args: ["-c", "a b"]`,
		image + "args: []":                               "args: []",
		shebang + "#dc args=a args=\"b ''\"":             `args: ["a", "b", ""]`,
		image + "stop-signal: sigint":                    "stop-signal: INT",
		image + "stop-signal: 3":                         "stop-signal: QUIT",
		shebang + "#dc stop-signal=RTMIN+3":              "stop-signal: 37",
		shebang + "#dc type=system disconnected=keep":    "disconnected: keep",
		`{"image": "/dc/data/i", "stop-signal": "TERM"}`: "stop-signal: TERM",
	} {
		sub := read(t, text)
		if got := string(sub.Spec.YAML()); !strings.Contains(got, "\n"+canonical+"\n") {
			t.Errorf("%q: got %q, want %q in it", text, got, canonical)
		}
		if again, err := Parse(sub.Spec.YAML()); err != nil || !cmp.Equal(again, sub.Spec) {
			t.Errorf("%q changes in its canonical form: %v", text, err)
		}
		key, _, _ := strings.Cut(canonical, " ")
		if err := sub.CheckFormat013(shut); !errors.Is(err, dc.Unsupported) || !strings.Contains(err.Error(), key) {
			t.Errorf("%q during an upgrade: %v", text, err)
		}
	}
	for text, says := range map[string]string{
		image + "user: ''":           "user: \"\" is not a name",
		image + "user: 'a:'":         "is not a name",
		image + "user: a:b:c":        "is not a name",
		image + "user: -1":           "is not a name",
		image + "user: 100-200":      "not a range",
		image + "user: 4294967295":   "is above",
		image + "user: 1:2000000000": "reserved",
		image + "args: \"'\"":        "args: a quote is not closed",
		image + "args: [[a]]":        "args: want a single value",
		"command: echo\nargs: [a]":   "args: the command is one line",
		image + "stop-signal: 0":     "stop-signal: \"0\" is not a signal",
		image + "stop-signal: 65":    "is not a signal",
		image + "stop-signal: STOP":  "only suspend",
		image + "disconnected: stay": "neither kill nor keep",
		image + "disconnected: keep": "only for the types service",
		shebang + "#dc type=service disconnected=keep volumes=/v=/dc/data/v:exclusive": "the exclusive volume /v",
		shebang + "#dc type=service disconnected=keep volumes=/v=local:v":              "the local volume /v",

		"{type: mapreduce, args: [a]}": "cannot have args",
	} {
		if _, err := Parse([]byte(text)); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%q: got %v, want %q", text, err, says)
		}
	}
}
