package dc

import "testing"

func TestVersions(t *testing.T) {
	for _, tt := range []struct {
		old, new string
	}{
		{"0.1.9", "0.2.0"}, {"0.2.0", "0.10.0"}, {"v1.2.3-rc1", "1.2.4"}, {"1.9.9", "2.0.0"},
	} {
		a, okA := ParseVersion(tt.old)
		b, okB := ParseVersion(tt.new)
		if !okA || !okB || !a.Before(b) || b.Before(a) || a.Before(a) {
			t.Errorf("%s (%v, %v) should be before %s (%v, %v)", tt.old, a, okA, tt.new, b, okB)
		}
	}
	for _, s := range []string{"", "dev", "1.2", "1.-2.3", "a.b.c"} {
		if v, ok := ParseVersion(s); ok {
			t.Errorf("%q is read as %s", s, v)
		}
	}
}

func TestAnUnfinalizedNodeCountsAsRelease011(t *testing.T) {
	for _, running := range []string{"0.16.0", "0.16.1-rc1", "dev"} {
		registered := UnfinalizedVersion(running)
		if v, ok := ParseVersion(registered); !ok || v != (Version{0, 11, 0}) {
			t.Errorf("%q is read as %v, %v", registered, v, ok)
		}
		if RunningVersion(registered) != running || RunningVersion(running) != running {
			t.Errorf("%q is said to run %q", registered, RunningVersion(registered))
		}
		if !KnowsFormat(registered, FormatVersion) {
			t.Errorf("%q is said not to know the formats of %s", registered, FormatVersion)
		}
	}
	if KnowsFormat("0.15.9", FormatVersion) {
		t.Errorf("0.15.9 is said to know the formats of %s", FormatVersion)
	}
}
