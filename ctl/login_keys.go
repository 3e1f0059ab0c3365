package ctl

import (
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/crypto/ssh"
)

// A lastKey is the file with the fingerprint of the key that has last logged in as a user; "" if there is no place for
// it. Each wrong key is a refusal in the audit log, and may ask for a touch.
type lastKey string

func lastKeyOf(env *Env, user string) lastKey {
	cache := env.Getenv("XDG_CACHE_HOME")
	if !filepath.IsAbs(cache) {
		cache = filepath.Join(env.Getenv("HOME"), ".cache")
	}
	if !filepath.IsAbs(cache) {
		return ""
	}
	return lastKey(filepath.Join(cache, "dcctl", "login", user))
}

func fingerprintLine(s ssh.Signer) string { return ssh.FingerprintSHA256(s.PublicKey()) + "\n" }

// first moves that key to the front.
func (k lastKey) first(signers []ssh.Signer) []ssh.Signer {
	line, _ := os.ReadFile(string(k))
	at := slices.IndexFunc(signers, func(s ssh.Signer) bool { return fingerprintLine(s) == string(line) })
	if at <= 0 {
		return signers
	}
	return slices.Concat(signers[at:at+1], signers[:at], signers[at+1:])
}

// remember ignores a failure, after which the keys are tried in their usual order.
func (k lastKey) remember(s ssh.Signer) {
	if k != "" && os.MkdirAll(filepath.Dir(string(k)), 0o700) == nil {
		_ = os.WriteFile(string(k), []byte(fingerprintLine(s)), 0o600)
	}
}
