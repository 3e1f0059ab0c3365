package retry

import "testing"

func FuzzRequested(f *testing.F) {
	for _, seed := range []string{"", "20", "-1", "99999999999999999999", "Sun, 02 Jan 2000 10:00:00 GMT"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, value string) {
		if got := Requested(value); got < 0 {
			t.Errorf("%q gives %v", value, got)
		}
	})
}
