package authfs

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
)

// SecretStore is the leader of meta, for secrets; *authclient.Client is one.
type SecretStore interface {
	// PutSecret without a value makes an empty secret, or checks that the one of that name may be written.
	PutSecret(ctx context.Context, name string, value []byte) error
	RemoveSecret(ctx context.Context, name string) error
	ListSecrets(ctx context.Context, name string) ([]account.Secret, error)
}

// Secrets is /dc/auth/secrets. Its files can be written, listed and removed, and never read. Their modes let the kernel
// pass everybody, and the store decides.
func Secrets(store SecretStore) synth.Dir { return secretsDir{store} }

type secretsDir struct{ store SecretStore }

func (secretsDir) Key() string { return policy.SecretPath("") }

func (secretsDir) Attr(context.Context) (synth.Attr, error) {
	return synth.Attr{IsDir: true, Mode: 0o777}, nil
}

func (d secretsDir) Lookup(ctx context.Context, name string) (synth.Node, error) {
	if name == ".dc" {
		key := d.Key() + "/.dc"
		status := synth.ValueSpec{Read: d.status, Size: func(context.Context) (int64, error) { return 0, nil }}
		return synth.Static(key, synth.Named{Name: "status", Node: synth.Value(key+"/status", status)}), nil
	}
	f := d.file(name)
	if _, err := f.Attr(ctx); err != nil {
		return nil, err
	}
	return f, nil
}

func (d secretsDir) List(ctx context.Context, after string, limit int) (list []synth.DirEntry, _ error) {
	secrets, err := d.store.ListSecrets(ctx, "")
	for _, s := range secrets {
		if s.Name > after && len(list) < limit {
			list = append(list, synth.DirEntry{Name: s.Name, Key: policy.SecretPath(s.Name)})
		}
	}
	return list, err
}

func (d secretsDir) status(ctx context.Context) ([]byte, error) {
	secrets, err := d.store.ListSecrets(ctx, "")
	text := []byte("# name owner changed state\n")
	for _, s := range secrets {
		state := "ok"
		if s.Lost {
			state = "lost"
		} else if s.Empty {
			state = "empty"
		}
		text = fmt.Appendln(text, s.Name, s.UID, s.Changed.UTC().Format(time.RFC3339), state)
	}
	return text, err
}

// Create makes an empty secret at once, so that a shell, which ignores the errors of close, sees a refusal.
func (d secretsDir) Create(ctx context.Context, name string, flags, _ uint32) (synth.Node, synth.Handle, error) {
	if err := policy.CheckSecretName(name); err != nil {
		return nil, nil, dc.Errorf(dc.Invalid, "create", d.Key(), "%w", err)
	}
	f := d.file(name)
	h, err := f.File.Open(ctx, flags&^unix.O_ACCMODE|unix.O_WRONLY)
	return f, h, err
}

func (d secretsDir) Unlink(ctx context.Context, name string) error {
	return d.store.RemoveSecret(ctx, name)
}

func (d secretsDir) file(name string) secretFile {
	key := policy.SecretPath(name)
	return secretFile{store: d.store, name: name, File: Document(key, DocumentSpec{
		Max:      dc.MaxSecretBytes,
		Read:     func(context.Context) ([]byte, error) { return nil, errUnreadable(key) },
		MayWrite: func(ctx context.Context) error { return d.store.PutSecret(ctx, name, nil) },
		// Writing nothing keeps the value, so `cat missing > secret` destroys nothing.
		Commit: func(ctx context.Context, value []byte, _ bool) error { return d.store.PutSecret(ctx, name, value) },
	})}
}

func errUnreadable(key string) error {
	return dc.Errorf(dc.Denied, "read", key,
		"a secret cannot be read back; a task whose spec names it finds it in /run/secrets")
}

type secretFile struct {
	synth.File
	store SecretStore
	name  string
}

// Attr shows no size, which would tell something of the value.
func (f secretFile) Attr(ctx context.Context) (synth.Attr, error) {
	var found []account.Secret
	var err error
	if policy.CheckSecretName(f.name) == nil {
		found, err = f.store.ListSecrets(ctx, f.name)
	}
	switch {
	case err != nil:
		return synth.Attr{}, err
	case len(found) == 0:
		return synth.Attr{}, dc.Errorf(dc.NotFound, "lookup", f.Key(), "")
	}
	return synth.Attr{Mode: 0o222, UID: found[0].UID, ModTime: found[0].Changed}, nil
}

func (f secretFile) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	switch {
	case flags&unix.O_ACCMODE == unix.O_RDONLY:
		return nil, errUnreadable(f.Key())
	case flags&unix.O_APPEND != 0:
		return nil, dc.Errorf(dc.Unsupported, "open", f.Key(),
			"a secret cannot be appended to: write it whole, with > instead of >>")
	}
	return f.File.Open(ctx, flags)
}

// SetAttr accepts a mode and times and changes nothing, so that install and cp -p work.
func (f secretFile) SetAttr(ctx context.Context, _, uid, _ *uint32, _ *time.Time) error {
	if a, err := f.Attr(ctx); err != nil || uid == nil || *uid == a.UID {
		return err
	}
	return dc.Errorf(dc.NotOwner, "chown", f.Key(),
		"a secret keeps its owner; to share it, add `allow WHO read /dc/%s` to /dc/auth/policy", f.Key())
}
