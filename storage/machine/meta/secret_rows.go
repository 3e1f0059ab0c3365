package meta

import (
	"iter"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// rowSecret begins the key of a MetaSecret, and its name follows.
const rowSecret = 's'

func secretKey(name string) []byte { return append([]byte{rowSecret}, name...) }

// Secret reads a file of /dc/auth/secrets, whose value is sealed.
func Secret(r storage.Reader, name string) (*command.MetaSecret, bool) {
	s := &command.MetaSecret{}
	return s, codec.Load(r, secretKey(name), s)
}

// Secrets yields all secrets by name.
func Secrets(r storage.Reader) iter.Seq[*command.MetaSecret] {
	return func(yield func(*command.MetaSecret) bool) {
		for _, value := range r.Scan(prefix([]byte{rowSecret})) {
			s := &command.MetaSecret{}
			if codec.Decode(value, s); !yield(s) {
				return
			}
		}
	}
}

// putSecret stores or deletes a secret. The command names the owner that the leader has judged by, and fails if the
// row has another. A command without a value makes the row if there is none, and never empties one.
func putSecret(tx storage.Tx, op *command.MetaPutSecret) (*command.MetaResult, error) {
	const what = "write secret"
	c, err := mustCluster(tx, what)
	if err != nil {
		return nil, err
	}
	s := op.Secret
	if s == nil { // for /dc/auth/seal, behind the gate of 0.13
		if c.SealedValues = true; op.NewKey != nil {
			c.SecretKeys = append(c.SecretKeys, op.NewKey)
		}
		tx.Set(clusterKey, codec.Encode(c))
		return &command.MetaResult{}, nil
	}
	old, exists := Secret(tx, s.Name)
	switch {
	case exists && old.Uid != s.Uid:
		return nil, dc.Errorf(dc.Conflict, what, s.Name, "user %d has made a secret of that name meanwhile", old.Uid)
	case op.Delete:
		tx.Delete(secretKey(s.Name))
		return &command.MetaResult{}, nil
	case exists && len(s.Sealed) == 0:
		return &command.MetaResult{}, nil
	case !exists && countSecrets(tx) >= dc.MaxSecrets:
		return nil, dc.Errorf(dc.NoSpace, what, s.Name, "there are %d secrets, which is the limit (MaxSecrets)",
			dc.MaxSecrets)
	}
	if op.NewKey != nil {
		c.SecretKeys = append(c.SecretKeys, op.NewKey)
		tx.Set(clusterKey, codec.Encode(c))
	}
	s.ChangedMs = tx.Clock()
	tx.Set(secretKey(s.Name), codec.Encode(s))
	return &command.MetaResult{}, nil
}

func countSecrets(r storage.Reader) (n int) {
	span := prefix([]byte{rowSecret})
	span.KeysOnly = true
	for range r.Scan(span) {
		n++
	}
	return n
}
