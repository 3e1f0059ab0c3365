package auth

import (
	"bytes"

	"golang.org/x/crypto/ssh"

	"missingos/srv/dc"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// This file tells the people of a shared account apart (docs/design/ssh.md#shared-accounts).

// keyName names a key or a certificate that has proved a user. It is empty unless the user is shared.
func keyName(u *command.MetaUser, key ssh.PublicKey) dc.KeyName {
	if !u.GetShared() {
		return ""
	}
	if cert, ok := key.(*ssh.Certificate); ok {
		return dc.NameKey(cert.KeyId, ssh.FingerprintSHA256(cert.Key))
	}
	for line := range bytes.Lines(u.Keys) {
		listed, comment, _, _, err := ssh.ParseAuthorizedKey(line)
		if err == nil && bytes.Equal(listed.Marshal(), key.Marshal()) {
			return dc.NameKey(comment, ssh.FingerprintSHA256(key))
		}
	}
	return dc.NameKey("", ssh.FingerprintSHA256(key))
}

// checkColleague refuses a login that would replace a colleague's, whose processes would then act under the new key.
func (r resolver) checkColleague(next *command.MetaLogin) error {
	old, _ := meta.Login(r, dc.NodeID(next.Node), next.LocalUid)
	sameKey := dc.KeyName(old.KeyName).Fingerprint() == dc.KeyName(next.KeyName).Fingerprint()
	if next.KeyName == "" || old.User != next.User || sameKey {
		return nil
	}
	if _, err := r.login(old); err != nil { // it has ended
		return nil
	}
	return denied("uid %d on this node may be in use by a colleague, who is logged in as %s; "+
		"use SSH or another node, or end that login with `dcctl logout`", next.LocalUid, next.User)
}
