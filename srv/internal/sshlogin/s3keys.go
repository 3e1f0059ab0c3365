package sshlogin

import (
	"context"
	"errors"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/sshwire"
	"missingos/srv/s3state"
)

const (
	maxS3KeyBytes = 4 * dc.KiB
	s3KeyReaders  = 16
)

// s3KeyFiles is their directory below /dc/data.
var s3KeyFiles = strings.TrimPrefix(s3state.KeyFiles, "data/")

type s3Key struct {
	s3state.Key
	sealed []byte
}

func (k s3Key) String() string {
	return "AWS_ACCESS_KEY_ID=" + k.ID + "\nAWS_SECRET_ACCESS_KEY=" + k.Secret
}

type listedS3Key struct {
	ID      string `json:"access_key"`
	User    string `json:"user"`
	Created string `json:"created"`
}

func (k listedS3Key) String() string { return k.ID + " " + k.User + " " + k.Created }

func (c call) s3Command(ctx context.Context, u user) (output string, _ error) {
	verb, named := dc.VerbWrite, c.Command.Argument
	if c.Command.Verb == sshwire.ListS3Keys {
		verb = dc.VerbRead
	}
	if err := c.Env.Authorize(u.Principal, verb, "auth/"+c.keysPath()); err != nil {
		return "", err
	}
	owner := s3state.User{Name: c.Login.User, UID: int(u.UID), ID: u.id}
	keys, err := c.s3Keys(ctx, owner)
	if err != nil {
		return "", err
	}
	switch c.Command.Verb {
	case sshwire.S3Key:
		if named != "" && named != owner.Name {
			return "", denied("%s cannot have a key of %s", owner.Name, named)
		}
		key, err := c.provideS3Key(ctx, owner, keys)
		c.audit(u.Principal, "s3 key "+key.ID, dc.AuditResult(err))
		return formatList(c.Command, []s3Key{key}), err
	case sshwire.RevokeS3Keys:
		keys = slices.DeleteFunc(keys, func(k s3Key) bool { return named != k.ID && named != owner.Name })
		if len(keys) == 0 {
			return "", dc.Errorf(dc.NotFound, "", "", "%s has no such key; see `dcctl s3 keys`", owner.Name)
		}
		for _, k := range keys {
			err := c.revokeS3Key(ctx, k)
			c.audit(u.Principal, "s3 revoke "+k.ID, dc.AuditResult(err))
			if err != nil {
				return "", err
			}
		}
	}
	var rows []listedS3Key
	for _, k := range keys {
		rows = append(rows, listedS3Key{k.ID, k.User, k.Created.Format(time.RFC3339)})
	}
	return formatList(c.Command, rows), nil
}

// s3Keys lists those of a user, the oldest first.
func (c call) s3Keys(ctx context.Context, owner s3state.User) ([]s3Key, error) {
	for _, dir := range []string{path.Dir(s3KeyFiles), s3KeyFiles} {
		if err := c.Files.OwnDir(ctx, dir, 0, 0, 0o700); err != nil {
			return nil, err
		}
	}
	entries, err := c.Files.List(ctx, s3KeyFiles)
	if err != nil {
		return nil, err
	}
	keys := make([]s3Key, len(entries))
	readers, ctx := errgroup.WithContext(ctx)
	readers.SetLimit(s3KeyReaders)
	for i, e := range entries {
		readers.Go(func() error {
			text := make([]byte, maxS3KeyBytes)
			n, err := c.Files.ReadAt(ctx, s3KeyFiles+"/"+e.Name, text, 0)
			if err != nil && err != io.EOF && !errors.Is(err, dc.NotFound) {
				return err
			}
			if key, sealed, ok := s3state.DecodeKey(e.Name, text[:n]); ok { // the endpoint takes no other
				keys[i] = s3Key{key, sealed}
			}
			return nil
		})
	}
	err = readers.Wait()
	keys = slices.DeleteFunc(keys, func(k s3Key) bool { return !k.IsOf(owner) })
	slices.SortFunc(keys, func(a, b s3Key) int { return a.Created.Compare(b.Created) })
	return keys, err
}

// provideS3Key gives the newest key with its secret, or makes one.
func (c call) provideS3Key(ctx context.Context, owner s3state.User, keys []s3Key) (key s3Key, err error) {
	if len(keys) > 0 && !c.Command.New {
		if key = keys[len(keys)-1]; key.Secret != "" {
			return key, nil
		}
		secret, err := c.Users.Seal(ctx, key.sealed, true)
		if key.Secret = string(secret); !errors.Is(err, dc.NotFound) { // or else a restore has lost it
			return key, err
		}
	}
	if len(keys) >= dc.MaxUserPasswords {
		return s3Key{}, dc.Errorf(dc.NoSpace, "", "", "%s has %d keys, which is the limit; revoke some",
			owner.Name, len(keys))
	}
	key.Key = s3state.MakeKey(owner)
	if key.sealed, err = c.Users.Seal(ctx, []byte(key.Secret), false); err != nil {
		return key, err
	}
	text, err := key.Encode(key.sealed)
	if err != nil {
		return key, err
	}
	draft := s3KeyFiles + "/new-" + key.ID
	if err := c.Files.WriteAt(ctx, draft, text, 0); err != nil {
		return key, err
	}
	return key, c.Files.Publish(ctx, draft, key.ID)
}

// revokeS3Key renames the file first, because only that is durable at once under write-back.
func (c call) revokeS3Key(ctx context.Context, k s3Key) error {
	revoked := "revoked-" + k.ID
	if err := c.Files.Publish(ctx, s3KeyFiles+"/"+k.ID, revoked); err != nil {
		return err
	}
	return c.Files.Remove(ctx, s3KeyFiles+"/"+revoked)
}
