package dc

import "testing"

func TestAClosedGateRefusesItsFormatAndLaterOnes(t *testing.T) {
	open, closed := func() error { return nil }, func() error { return Unsupported }
	for name, c := range map[string]struct {
		formats Formats
		latest  Format
	}{
		"zero":               {Formats{}, Format016},
		"nil gate":           {Formats{}.With(Format012, nil), Format016},
		"closed":             {Formats{}.With(Format013, closed), Format012},
		"open after closed":  {Formats{}.With(Format014, closed).With(Format012, open), Format013},
		"closed before open": {Formats{}.With(Format013, closed).With(Format014, open), Format012},
	} {
		for format := Format012; format <= Format016; format++ {
			if err := c.formats.Gate(format).Check(); (err == nil) != (format <= c.latest) {
				t.Errorf("%s: the gate of %s says %v", name, format.Version(), err)
			}
		}
	}
}
