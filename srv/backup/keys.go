package backup

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"filippo.io/age"

	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

const (
	secretKeyPrefix = "AGE-SECRET-KEY-"
	publicKeyPrefix = "age1"
	maxKeyFileBytes = dc.MiB
	maxRecipients   = 20 // every frame carries a key for each
)

// ReadIdentities reads a file of private keys as age-keygen writes it. An empty path gives none. No error shows a key.
func ReadIdentities(path string) ([]age.Identity, error) {
	if path == "" {
		return nil, nil
	} else if hasSecretKey(path) {
		return nil, dc.Errorf(dc.Invalid, "", "",
			"--identity and DC_BACKUP_IDENTITY take the name of a file, not the key itself")
	}
	text, err := readKeyFile(path)
	if err != nil {
		return nil, fmt.Errorf("--identity: %w", err)
	}
	refuse := func(format string, args ...any) error { return dc.Errorf(dc.Invalid, "", path, format, args...) }
	if strings.HasPrefix(text, "age-encryption.org/") || strings.Contains(text, "-----BEGIN AGE ENCRYPTED FILE") {
		return nil, refuse("is itself encrypted; in bash, write --identity <(age -d FILE)")
	}
	var identities []age.Identity
	for i, line := range keyLines(text) {
		if line == "" {
			continue
		}
		parsed, err := age.ParseIdentities(strings.NewReader(strings.ToUpper(line)))
		switch {
		case err == nil:
			identities = append(identities, parsed...)
		case hasSecretKey(line):
			return nil, refuse("the key in line %d is incomplete or mistyped, or shares its line with other text", i+1)
		case strings.HasPrefix(line, publicKeyPrefix):
			return nil, refuse("line %d is a public key, but the private one (%s...) is needed", i+1, secretKeyPrefix)
		default:
			return nil, refuse("line %d is neither a comment nor a key that begins with %s, as age-keygen writes it; "+
				"SSH keys and plugins are not supported", i+1, secretKeyPrefix)
		}
	}
	if len(identities) == 0 {
		return nil, refuse("has no line that begins with %s", secretKeyPrefix)
	}
	return identities, nil
}

// parseRecipients takes public keys and names of files of them. It returns the keys in their canonical form and order,
// and parsed.
func parseRecipients(words []string) (names []string, recipients []age.Recipient, err error) {
	for _, word := range words {
		parsed, err := readRecipients(word)
		if err != nil {
			return nil, nil, dc.Errorf(dc.Invalid, "", "--encrypt-to", "%w", err)
		}
		for _, r := range parsed {
			if name := fmt.Sprint(r); !slices.Contains(names, name) {
				names, recipients = append(names, name), append(recipients, r)
			}
		}
	}
	if len(names) > maxRecipients {
		return nil, nil, dc.Errorf(dc.Invalid, "", "--encrypt-to", "at most %d recipients are possible", maxRecipients)
	} else if len(names) > 0 {
		if _, err := age.Encrypt(io.Discard, recipients...); err != nil { // post-quantum keys do not mix with others
			return nil, nil, dc.Errorf(dc.Invalid, "", "--encrypt-to", "%w", err)
		}
	}
	slices.Sort(names)
	return names, recipients, nil
}

// readRecipients returns at least one recipient, or an error. A word that is a valid key is never taken for a file.
func readRecipients(word string) ([]age.Recipient, error) {
	const hint = "`age-keygen -y KEYFILE` prints the public key, which begins with " + publicKeyPrefix
	if hasSecretKey(word) {
		return nil, fmt.Errorf("that is a private key; %s", hint)
	} else if recipients, _ := recipientsIn(word); len(recipients) > 0 {
		return recipients, nil
	} else if _, err := os.Stat(word); err != nil && !os.IsPermission(err) {
		return nil, fmt.Errorf("%.80q is not an age recipient, nor a file; %s", word, hint)
	}
	text, err := readKeyFile(word)
	if err != nil {
		return nil, err
	} else if hasSecretKey(text) {
		return nil, fmt.Errorf("%s holds a private key, which belongs elsewhere than on a node; %s", word, hint)
	}
	recipients, badLine := recipientsIn(text)
	if badLine > 0 {
		return nil, fmt.Errorf("line %d of %s is not an age recipient; %s", badLine, word, hint)
	} else if len(recipients) == 0 {
		return nil, fmt.Errorf("%s has no recipient; %s", word, hint)
	}
	return recipients, nil
}

// recipientsIn returns the public keys in text, or the number of the first line that is none.
func recipientsIn(text string) (recipients []age.Recipient, badLine int) {
	for i, line := range keyLines(text) {
		if line == "" {
			continue
		}
		//lint:ignore SA1019 backups may have X25519 keys
		parsed, err := age.ParseRecipients(strings.NewReader(strings.ToLower(line)))
		if err != nil {
			return nil, i + 1
		}
		recipients = append(recipients, parsed...)
	}
	return recipients, 0
}

func hasSecretKey(text string) bool { return strings.Contains(strings.ToUpper(text), secretKeyPrefix) }

// readKeyFile also reads UTF-16, which is what `age-keygen > FILE` gives in Windows PowerShell.
func readKeyFile(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxKeyFileBytes))
	if err != nil {
		return "", err
	}
	if text, err = strict.Text(text); err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	return string(text), nil
}

// keyLines returns the lines of text without comments, and without the spaces and marks that a key picks up when it is
// kept in a document or a password manager.
func keyLines(text string) []string {
	lines := strings.Split(strings.NewReplacer("\r\n", "\n", "\r", "\n", "\ufeff", "").Replace(text), "\n")
	for i, line := range lines {
		line, _, _ = strings.Cut(line, "#")
		lines[i] = strings.TrimSpace(line)
	}
	return lines
}
