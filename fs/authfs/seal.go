package authfs

import (
	"context"
	"encoding/base64"
	"strings"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

const sealUsage = `# Encrypts a value with the cluster's key of secrets, or decrypts it. The answer is in base64 too.
#   seal BASE64
#   unseal BASE64
`

// Seal makes /dc/auth/seal. call asks the leader of meta.
func Seal(call func(ctx context.Context, value []byte, unseal bool) ([]byte, error)) synth.File {
	return synth.Clone("auth/seal", synth.CloneSpec{
		Attr: synth.Attr{Mode: 0o600}, Usage: sealUsage, Max: dc.MaxCtlBytes, AsOpener: true, Question: true,
		Screen: func(_ context.Context, lines []byte) error {
			if text := strings.Join(strict.Fields(string(lines)), " "); text == "" || isSealVerb(text) {
				return nil // the value may follow
			}
			_, _, err := parseSeal(lines)
			return dc.Wrap(err, "seal", "")
		},
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			value, unseal, err := parseSeal(request)
			if err == nil {
				value, err = call(ctx, value, unseal)
			}
			return synth.Bytes(append(base64.StdEncoding.AppendEncode(nil, value), '\n')), dc.Wrap(err, "seal", "")
		},
	})
}

func isSealVerb(word string) bool { return word == "seal" || word == "unseal" }

// parseSeal quotes nothing in its error, which others can read.
func parseSeal(request []byte) (value []byte, unseal bool, _ error) {
	if words := strict.Fields(string(request)); len(words) == 2 && isSealVerb(words[0]) {
		if value, err := base64.StdEncoding.DecodeString(words[1]); err == nil {
			return value, words[0] == "unseal", nil
		}
	}
	return nil, false, dc.Errorf(dc.Invalid, "", "", "expected `seal BASE64` or `unseal BASE64`")
}
