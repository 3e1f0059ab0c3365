package auth

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/storage/command"
)

func TestSealing(t *testing.T) {
	c, value := &command.MetaCluster{}, []byte("correct horse battery staple")
	put := func(wantFresh bool) *command.MetaSecret {
		t.Helper()
		key, fresh := sealingKey(c)
		if fresh != wantFresh {
			t.Errorf("a fresh key: %t", fresh)
		}
		if fresh {
			c.SecretKeys = append(c.SecretKeys, key)
		}
		s := &command.MetaSecret{Name: "db"}
		if err := seal(s, key, value); err != nil || bytes.Contains(s.Sealed, value) {
			t.Fatalf("sealed as %q, %v", s.Sealed, err)
		}
		return s
	}
	first, second := put(true), put(false)
	c.Authority = &command.MetaAuthority{Rotations: 1}
	third := put(true)
	if bytes.Equal(first.Sealed, second.Sealed) || third.Key == first.Key {
		t.Error("a nonce is used twice, or a key after a rotation")
	}
	for _, s := range []*command.MetaSecret{first, second, third} {
		if got, err := unseal(c, s); err != nil || !bytes.Equal(got, value) {
			t.Errorf("got %q, %v", got, err)
		}
	}
	second.Name = "other"
	if _, err := unseal(c, second); !errors.Is(err, dc.Corrupt) {
		t.Errorf("under another name: got %v, want corrupt", err)
	}
	if _, err := unseal(&command.MetaCluster{}, first); err == nil || !strings.Contains(err.Error(), "lost") {
		t.Errorf("without its key: got %v, want that it is lost", err)
	}
}
