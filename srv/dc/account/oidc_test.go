package account

import (
	"strings"
	"testing"
)

func TestWhichIssuersAreAccepted(t *testing.T) {
	for issuer, want := range map[string]bool{
		"https://id.example/realms/a": true, "http://127.0.0.1:9/": true, "http://[::1]": true, "http://localhost": true,
		"http://id.example": false, "http://127.0.0.1.example": false, "http://127.0.0.1@id.example": false,
		"https://a:b@id.example": false, "https://id.example?a": false, "https://": false, "id.example": false,
		"https://" + strings.Repeat("a", MaxOIDCWord): false,
	} {
		if _, err := ParseProvider([]string{issuer, "dc"}); (err == nil) != want {
			t.Errorf("%s: %v", issuer, err)
		}
	}
}

// The line that /dc/auth/ctl shows can be written back.
func FuzzParseProvider(f *testing.F) {
	f.Add("https://id.example", "dc", "claim=oid secret-name=a device-client=tv")
	f.Add("http://[::1]:80/", "a b", "")
	f.Fuzz(func(t *testing.T, issuer, client, options string) {
		p, err := ParseProvider(append([]string{issuer, client}, strings.Fields(options)...))
		if err != nil {
			return
		}
		line := p.Issuer + " " + p.Client + " " + strings.Join(p.Options(), " ")
		if again, err := ParseProvider(strings.Fields(line)); again != p || err != nil {
			t.Errorf("%+v is read back as %+v, %v", p, again, err)
		}
	})
}
