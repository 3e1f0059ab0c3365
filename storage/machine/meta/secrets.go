package meta

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// WithoutSecrets returns the value of a row as it may leave the replicas of meta: without the authority's private key.
func WithoutSecrets(key, value []byte) ([]byte, error) {
	if !bytes.Equal(key, clusterKey) {
		return value, nil
	}
	c := &command.MetaCluster{}
	if err := proto.Unmarshal(value, c); err != nil {
		return nil, dc.Errorf(dc.Corrupt, "read", "meta", "the cluster's record does not decode: %w", err)
	}
	return codec.Encode(&command.MetaCluster{ // a field that is added later stays out until it is named here
		Cluster: c.Cluster, CaCert: c.CaCert, CreatedMs: c.CreatedMs, Tokens: c.Tokens,
		LastNode: c.LastNode, LastGroup: c.LastGroup, LastDescriptor: c.LastDescriptor,
	}), nil
}

// BackupSecret derives a key for backups from the authority's, about which it reveals nothing. It is nil before the
// cluster is made.
func BackupSecret(r storage.Reader) []byte {
	c, ok := Cluster(r)
	if !ok {
		return nil
	}
	mac := hmac.New(sha256.New, c.CaKey)
	mac.Write([]byte("backup fingerprints"))
	return mac.Sum(nil)
}

// BackupSecretKeys returns the keys that open /dc/auth/secrets, for an encrypted backup; nil if there is no secret,
// and /dc/auth/seal has not been used.
func BackupSecretKeys(r storage.Reader) []byte {
	c, _ := Cluster(r)
	if countSecrets(r) == 0 && !c.GetSealedValues() {
		return nil
	}
	return codec.Encode(&command.MetaCluster{SecretKeys: c.SecretKeys, SealedValues: c.SealedValues})
}
