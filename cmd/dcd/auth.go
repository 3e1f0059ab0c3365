package main

import (
	"crypto/ed25519"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/crypto/ssh"

	"missingos/srv/auth"
	"missingos/srv/node"
)

// firstAdmin is the flags of init that start a cluster in mode enforce.
type firstAdmin struct {
	mode, name, keyFile string
	madeKey             []byte
}

func authFlags(f *flags) *firstAdmin {
	a := &firstAdmin{}
	f.StringVar(&a.mode, "auth", "open", "open, or enforce: users must log in")
	f.StringVar(&a.name, "admin", "root", "with --auth enforce, the first administrator")
	f.StringVar(&a.keyFile, "admin-key", "", "that user's SSH public key; default: a new key in the node's directory")
	return a
}

// prepare adds the mode and the administrator to setup.
func (a *firstAdmin) prepare(setup *node.Setup) (err error) {
	switch {
	case a.mode == "open" && (a.name != "root" || a.keyFile != ""):
		return usageError{errors.New("--admin and --admin-key need --auth enforce")}
	case a.mode == "open":
		return nil
	case a.mode != "enforce":
		return usageError{fmt.Errorf("--auth %s: expected open or enforce", a.mode)}
	}
	var public []byte
	if a.keyFile != "" {
		public, err = os.ReadFile(a.keyFile)
	} else {
		public, a.madeKey, err = newSSHKey()
	}
	if err != nil {
		return err
	}
	setup.Enforce = &node.FirstAdmin{PrivateKey: a.madeKey}
	if setup.Enforce.Change, err = auth.Founding(a.name, public, time.Now().UnixMilli()); err != nil {
		return usageError{fmt.Errorf("--admin or --admin-key: %w", err)}
	}
	return nil
}

func newSSHKey() (public, private []byte, _ error) {
	_, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, nil, err
	}
	signer, err := ssh.NewSignerFromKey(key)
	if err != nil {
		return nil, nil, err
	}
	block, err := ssh.MarshalPrivateKey(key, "")
	if err != nil {
		return nil, nil, err
	}
	return ssh.MarshalAuthorizedKey(signer.PublicKey()), pem.EncodeToMemory(block), nil
}

// advice says how to log in to the new cluster in dir; it is empty in mode open.
func (a *firstAdmin) advice(dir string) string {
	switch {
	case a.mode != "enforce":
		return ""
	case a.madeKey == nil:
		return fmt.Sprintf("the mode is enforce; once the node runs, log in as root with: dcctl login %s\n", a.name)
	}
	return fmt.Sprintf("the mode is enforce; once the node runs, log in as root with: dcctl login %s --key %s\n"+
		"whoever has that key administers the cluster: move it to a safe place\n",
		a.name, filepath.Join(dir, node.AdminKeyFile))
}
