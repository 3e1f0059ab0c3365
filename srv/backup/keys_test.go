package backup

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func keyFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// savedForms returns a key in the ways that editors, shells and password managers leave it.
func savedForms(key string) []string {
	var utf16 []byte
	for _, r := range "\ufeff# comment\r\n" + key + "\r\n" {
		utf16 = binary.LittleEndian.AppendUint16(utf16, uint16(r))
	}
	return []string{
		"# comment\n" + key + "\n", "\ufeff" + key + "\r\n", "\n \u00a0" + key + " ", "# comment\r" + key + "\r",
		key + " # Ada\n", strings.ToLower(key), strings.ToUpper(key), string(utf16),
	}
}

func TestKeyFilesAreReadAsPeopleSaveThem(t *testing.T) {
	id := newIdentity(t)
	for _, text := range savedForms(id.String()) {
		got, err := ReadIdentities(keyFile(t, text))
		if err != nil || len(got) != 1 || fmt.Sprint(got[0]) != id.String() {
			t.Errorf("%q: %v", text, err)
		}
	}
	want := []string{id.Recipient().String()}
	for _, text := range savedForms(want[0]) {
		if got, _, err := parseRecipients([]string{keyFile(t, text), want[0]}); err != nil || !slices.Equal(got, want) {
			t.Errorf("%q: got %q, %v", text, got, err)
		}
	}
}

func TestAWrongKeyIsExplainedAndNeverShown(t *testing.T) {
	id := newIdentity(t)
	private, public := id.String(), id.Recipient().String()
	check := func(err error, want string) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), private[16:30]) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	for word, want := range map[string]string{
		"# created: today\n" + private:                      "the name of a file",
		keyFile(t, "# nothing\n"):                           "has no line",
		keyFile(t, "\n"+private[:40]+"\n"+private[40:]):     "line 2 is incomplete",
		keyFile(t, public):                                  "a public key",
		keyFile(t, "age-encryption.org/v1\n-> scrypt"):      "age -d",
		keyFile(t, "-----BEGIN OPENSSH PRIVATE KEY-----\n"): "SSH keys",
	} {
		_, err := ReadIdentities(word)
		check(err, want)
	}
	for word, want := range map[string]string{
		"":                                   "not an age recipient",
		"# only a comment":                   "not an age recipient",
		public[:40]:                          "not an age recipient",
		public + "\nssh-ed25519 AAAA":        "not an age recipient",
		private:                              "a private key",
		keyFile(t, "# "+public+"\n"+private): "a private key",
		keyFile(t, ""):                       "has no recipient",
		keyFile(t, public+"\n"+public[:40]):  "line 2",
	} {
		_, _, err := parseRecipients([]string{word})
		check(err, want)
	}
}

func FuzzRecipients(f *testing.F) {
	f.Add("\ufeff# Ada\r\nage1sudlvtxtk5ne93z479xksl2c6dz72se64w7txhclwm6t9va4agfqruvkkf \r\n")
	f.Fuzz(func(t *testing.T, text string) {
		recipients, _ := recipientsIn(text)
		for _, r := range recipients {
			if !strings.Contains(strings.ToLower(strings.ReplaceAll(text, "\ufeff", "")), fmt.Sprint(r)) {
				t.Errorf("%v is not in the text", r)
			}
		}
	})
}
