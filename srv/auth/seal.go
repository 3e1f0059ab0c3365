package auth

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"slices"

	"missingos/srv/dc"
	"missingos/storage/command"
)

// sealingKey returns the key for new values. It is fresh, and must be stored with the value, for the first secret and
// for the first after each rotation of the certificate authority: a node that was removed before knows the older keys.
func sealingKey(c *command.MetaCluster) (key *command.MetaSecretKey, fresh bool) {
	rotations := c.GetAuthority().GetRotations()
	if n := len(c.SecretKeys); n > 0 && c.SecretKeys[n-1].Rotations == rotations {
		return c.SecretKeys[n-1], false
	}
	var random [8 + 32]byte
	_, _ = rand.Read(random[:]) // it never fails
	id := binary.LittleEndian.Uint64(random[:8])
	return &command.MetaSecretKey{Id: id, Key: random[8:], Rotations: rotations}, true
}

// keyOf finds the key that has sealed s; nil if it is lost.
func keyOf(c *command.MetaCluster, s *command.MetaSecret) *command.MetaSecretKey {
	if i := slices.IndexFunc(c.SecretKeys, func(k *command.MetaSecretKey) bool { return k.Id == s.Key }); i >= 0 {
		return c.SecretKeys[i]
	}
	return nil
}

// aeadOf gives AES-256-GCM with random nonces.
func aeadOf(key *command.MetaSecretKey) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key.Key)
	if err != nil {
		return nil, dc.Errorf(dc.Corrupt, "", "", "a key of secrets is damaged: %w", err)
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// seal puts a value into s. The name is authenticated, so a row is worthless under another.
func seal(s *command.MetaSecret, key *command.MetaSecretKey, value []byte) error {
	aead, err := aeadOf(key)
	if err == nil {
		s.Key, s.Sealed = key.Id, aead.Seal(nil, nil, value, []byte(s.Name))
	}
	return err
}

func unseal(c *command.MetaCluster, s *command.MetaSecret) ([]byte, error) {
	if len(s.Sealed) == 0 {
		return nil, dc.Errorf(dc.NotFound, "", "", "the secret %s is empty; write its value to /dc/auth/secrets/%[1]s",
			s.Name)
	}
	key := keyOf(c, s)
	if key == nil {
		return nil, dc.Errorf(dc.NotFound, "", "", "the secret %s is lost: it was restored from a backup without "+
			"--encrypt-to; write its value to /dc/auth/secrets/%[1]s again", s.Name)
	}
	aead, err := aeadOf(key)
	if err != nil {
		return nil, err
	}
	value, err := aead.Open(nil, nil, s.Sealed, []byte(s.Name))
	if err != nil {
		return nil, dc.Errorf(dc.Corrupt, "", "", "the secret %s cannot be decrypted: %w", s.Name, err)
	}
	return value, nil
}
