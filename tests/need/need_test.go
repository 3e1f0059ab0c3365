package need

import "testing"

// ending records how a test was ended first.
type ending struct {
	testing.TB
	how string
}

func (e *ending) end(how string) {
	if e.how == "" {
		e.how = how
	}
}

func (e *ending) Fatalf(string, ...any) { e.end("failed") }
func (e *ending) Skipf(string, ...any)  { e.end("skipped") }

func TestAMissingProgramFailsOnlyInCI(t *testing.T) {
	for _, c := range []struct{ ci, program, want string }{
		{"", "sh", ""},
		{"1", "sh", ""},
		{"", "no-such-program", "skipped"},
		{"1", "no-such-program", "failed"},
	} {
		t.Setenv("DC_CI", c.ci)
		e := &ending{TB: t}
		if Program(e, "sh", c.program); e.how != c.want {
			t.Errorf("DC_CI=%q, %s: got %q, want %q", c.ci, c.program, e.how, c.want)
		}
	}
}
