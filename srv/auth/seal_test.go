package auth

import (
	"bytes"
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/meta"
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

func TestARestoredKeyOpensOldValuesAndSealsNoNewOne(t *testing.T) {
	old, _ := sealingKey(&command.MetaCluster{})
	secret := &command.MetaSecret{Name: "db"}
	keys, err := proto.Marshal(&command.MetaCluster{SecretKeys: []*command.MetaSecretKey{old}})
	if err := errors.Join(err, seal(secret, old, []byte("value"))); err != nil {
		t.Fatal(err)
	}
	e, err := edit.Open(filepath.Join(t.TempDir(), "shard"), 1)
	if err != nil {
		t.Fatal(err)
	}
	meta.RestoreSecretKeys(e, keys)
	var restored *command.MetaCluster
	e.View(func(r storage.Reader) { restored, _ = meta.Cluster(r) })
	if err := errors.Join(e.Err(), e.Close()); err != nil {
		t.Fatal(err)
	}
	if value, err := unseal(restored, secret); err != nil || string(value) != "value" {
		t.Errorf("the old value is %q, %v", value, err)
	}
	if key, fresh := sealingKey(restored); !fresh || bytes.Equal(key.Key, old.Key) {
		t.Error("new values get the old cluster's key")
	}
}

func TestTheKeyOfSealedValuesSurvivesRepeatedRestores(t *testing.T) {
	key, _ := sealingKey(&command.MetaCluster{})
	row := &command.MetaSecret{Name: sealedName}
	keys, err := proto.Marshal(&command.MetaCluster{SecretKeys: []*command.MetaSecretKey{key}, SealedValues: true})
	if err := errors.Join(err, seal(row, key, []byte("value"))); err != nil {
		t.Fatal(err)
	}
	for restore := range 3 {
		e, err := edit.Open(filepath.Join(t.TempDir(), "shard"), 1)
		if err != nil {
			t.Fatal(err)
		}
		meta.RestoreSecretKeys(e, keys)
		var restored *command.MetaCluster
		e.View(func(r storage.Reader) {
			restored, _ = meta.Cluster(r)
			keys = meta.BackupSecretKeys(r)
		})
		if err := errors.Join(e.Err(), e.Close()); err != nil {
			t.Fatal(err)
		}
		if value, err := unseal(restored, row); err != nil || string(value) != "value" {
			t.Fatalf("after restore %d the value is %q, %v", restore+1, value, err)
		}
	}
}
