package meta

import (
	"bytes"
	"fmt"
	"testing"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

func TestSecretRows(t *testing.T) {
	s := fresh(t)
	op := func(put *command.MetaPutSecret) *command.MetaCommand {
		return &command.MetaCommand{Op: &command.MetaCommand_PutSecret{PutSecret: put}}
	}
	secret := func(name string, uid uint32, sealed string) *command.MetaSecret {
		return &command.MetaSecret{Name: name, Uid: uid, Sealed: []byte(sealed)}
	}
	key := &command.MetaSecretKey{Id: 7, Key: []byte("the key of secrets")}
	s.must(op(&command.MetaPutSecret{Secret: secret("db", 1, "sealed"), NewKey: key}))
	s.must(op(&command.MetaPutSecret{Secret: secret("db", 1, "")}))
	s.fails(op(&command.MetaPutSecret{Secret: secret("db", 2, "theirs")}), dc.Conflict)
	s.fails(op(&command.MetaPutSecret{Secret: secret("db", 2, ""), Delete: true}), dc.Conflict)
	if got, _ := Secret(s.Copy(), "db"); string(got.Sealed) != "sealed" {
		t.Errorf("the row is %v", got)
	}
	row, _ := s.Copy().Get(clusterKey)
	if public, err := WithoutSecrets(clusterKey, row); err != nil || !bytes.Contains(row, key.Key) ||
		bytes.Contains(public, key.Key) {
		t.Errorf("the key is not stored, or may leave the replicas: %v", err)
	}

	s.Edit(func(tx storage.Tx) {
		for i := range dc.MaxSecrets - 1 {
			tx.Set(secretKey(fmt.Sprint(i)), nil)
		}
	})
	s.fails(op(&command.MetaPutSecret{Secret: secret("more", 1, "")}), dc.NoSpace)
	s.must(op(&command.MetaPutSecret{Secret: secret("db", 1, "again")}))
	s.must(op(&command.MetaPutSecret{Secret: secret("db", 1, ""), Delete: true}))
	s.must(op(&command.MetaPutSecret{Secret: secret("more", 1, "")}))
}
