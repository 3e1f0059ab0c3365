package account

import (
	"strings"
	"testing"
)

func TestParseListen(t *testing.T) {
	for text, want := range map[string]string{
		"":                                     "port=9093 tls=on",
		"tls=off":                              "port=9092 tls=off",
		"name=::1 port=0 anonymous=ada name=a": "port=0 tls=on anonymous=ada name=::1 name=a",

		"port=65536": "", "port=-1": "", "port": "", "tls=no": "", "anonymous=": "", "anonymous=a/b": "",
		"name=": "", "name=a..b": "", "name=*.a": "", "9092": "", strings.Repeat("name=a ", 33): "",
	} {
		l, err := ParseListen(strings.Fields(text), Protocols["kafka"])
		if got := strings.Join(l.Words(), " "); (err != nil) != (want == "") || err == nil && got != want {
			t.Errorf("%q: got %q, %v; want %q", text, got, err, want)
		}
	}
}

func FuzzParseListen(f *testing.F) {
	f.Add("port=1 tls=off anonymous=ada name=a.b name=10.0.0.1")
	f.Fuzz(func(t *testing.T, text string) {
		l, err := ParseListen(strings.Split(text, " "), Protocols["kafka"])
		if err != nil {
			return
		}
		line := strings.Join(l.Words(), " ")
		if again, err := ParseListen(strings.Fields(line), Ports{}); err != nil || !again.Equal(l) {
			t.Errorf("%q gives %q, which reads as %v, %v", text, line, again, err)
		}
	})
}
