package node

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"missingos/srv/auth/authclient"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/fsync"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/retry"
	"missingos/srv/pki"
)

const (
	// resetAdminFile holds an adminReset from `dcd reset-admin` until a run of the node has applied it.
	resetAdminFile  = "reset-admin"
	resetAdminRetry = time.Second
)

type adminReset struct {
	User string `json:"user"`
	Keys string `json:"keys"`
}

// ResetAdmin asks the next run of a stopped full member to make a user an enabled administrator with only these SSH
// public keys. Whoever can write the node's directory has its key already, which is worth as much.
func ResetAdmin(dir, user string, keys []byte) error {
	const op = "reset-admin"
	id, err := pki.LoadIdentity(dir)
	if err != nil {
		return err
	}
	if id.Certificate().Worker {
		return dc.Errorf(dc.Denied, op, dir, "node %s is a worker; run this on a full member", id.Name)
	}
	if fi, err := os.Stat(filepath.Join(dir, "lock")); err == nil {
		if owner := fi.Sys().(*syscall.Stat_t).Uid; int(owner) != os.Geteuid() { // the daemon could not read the file
			return dc.Errorf(dc.Denied, op, dir, "run this as uid %d, which owns the directory", owner)
		}
	}
	if err := policy.CheckName(user); err != nil {
		return dc.Wrap(err, op, "--user")
	}
	if parsed, err := account.ParseKeys(keys); err != nil {
		return dc.Wrap(err, op, "--key")
	} else if len(parsed) == 0 {
		return dc.Errorf(dc.Invalid, op, "--key", "the file has no public key")
	}
	lock, err := lockDir(dir)
	if errors.Is(err, dc.Busy) {
		return dc.Errorf(dc.Busy, "", "", "%w: stop it first", err)
	} else if err != nil {
		return err
	}
	text, err := json.Marshal(adminReset{User: user, Keys: string(keys)})
	if err == nil {
		err = pki.WriteFile(filepath.Join(dir, resetAdminFile), text)
	}
	return errors.Join(err, lock.Close())
}

// resetAdmin applies what [ResetAdmin] has left, once the meta group has a leader.
func (n *Node) resetAdmin(ctx context.Context) {
	path, reset := filepath.Join(n.cfg.Dir, resetAdminFile), adminReset{}
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return
	} else if err == nil {
		err = json.Unmarshal(text, &reset)
	}
	if err == nil {
		err = n.applyAdminReset(ctx, reset)
	}
	switch {
	case err == nil:
		n.log.Warn("reset-admin: the user is now an administrator, with only the given keys", "user", reset.User)
	case ctx.Err() != nil:
		return // the next run tries again
	default:
		n.log.Error("reset-admin has failed; stop the node and run it again", "user", reset.User, "err", err)
	}
	if err := errors.Join(os.Remove(path), fsync.Path(n.cfg.Dir)); err != nil {
		n.log.Error("cannot remove the request of reset-admin, so the next run repeats it", "path", path, "err", err)
	}
}

func (n *Node) applyAdminReset(ctx context.Context, reset adminReset) error {
	users := authclient.New(n.client)
	for {
		attempt, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		err := users.ResetAdmin(attempt, reset.User, []byte(reset.Keys))
		cancel()
		if err == nil || dc.KindOf(err) != dc.Unavailable && dc.KindOf(err) != dc.NotLeader {
			return err
		}
		if !retry.Sleep(ctx, resetAdminRetry) {
			return ctx.Err()
		}
	}
}
