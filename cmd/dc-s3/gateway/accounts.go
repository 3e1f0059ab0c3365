package gateway

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/versity/versitygw/auth"
	"golang.org/x/sync/singleflight"
	"golang.org/x/sys/unix"

	"missingos/srv/s3state"
)

// accounts gives versitygw the secrets of keys, and the store their users.
type accounts struct {
	auth.IAMServiceSingle // refuses the administrative calls

	state   s3state.State
	log     *slog.Logger
	shutOut func()
	loading singleflight.Group

	mu     sync.Mutex
	recent map[string]account // by key; only valid keys are added
}

type account struct {
	s3state.User
	secret string
	read   time.Time
}

// GetUserAccount gives every key the role for which versitygw makes no decisions of its own.
func (a *accounts) GetUserAccount(id string) (auth.Account, error) {
	found, err := a.find(id)
	return auth.Account{Access: id, Secret: found.secret, Role: auth.RoleAdmin}, err
}

// ResolveAccounts is asked about the grantees of a new ACL.
func (a *accounts) ResolveAccounts(grantees []string) ([]string, error) {
	if len(grantees) > 0 {
		return nil, errNoGrants
	}
	return nil, nil
}

func (a *accounts) find(id string) (account, error) {
	a.mu.Lock()
	found := a.recent[id]
	a.mu.Unlock()
	if time.Since(found.read) < keyLifetime {
		return found, nil
	}
	// Requests share a read only within one lifetime, so a slow one cannot admit a key that was revoked long ago.
	period := time.Now().Truncate(keyLifetime).String()
	loaded, err, _ := a.loading.Do(period+id, func() (any, error) { return a.load(id) })
	return loaded.(account), err
}

func (a *accounts) load(id string) (account, error) {
	found := account{read: time.Now()}
	key, err := a.state.Key(id)
	if err == nil {
		found.secret = key.Secret
		found.User, err = a.state.User(key.User)
	}
	if errors.Is(err, fs.ErrNotExist) {
		// While the daemon restarts, nothing is mounted. The client must then try again.
		if _, err = os.Stat(a.state.Path()); err == nil {
			return account{}, auth.ErrNoSuchUser
		}
	}
	if errors.Is(err, s3state.ErrLost) {
		return account{}, auth.ErrNoSuchUser
	} else if errors.Is(err, fs.ErrPermission) {
		a.checkAccess()
	}
	if err != nil {
		a.log.Warn("cannot read a key", "err", err)
		return account{}, errUnavailable
	}
	if found.Disabled || !key.IsOf(found.User) {
		return account{}, auth.ErrNoSuchUser
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.recent[key.ID] = found
	return found, nil
}

// checkAccess calls shutOut, and returns false, if the process itself is refused.
// Its thread must have the ids of the process.
func (a *accounts) checkAccess() bool {
	dir, err := openPath(a.state.Path(), unix.O_DIRECTORY)
	if err == nil {
		dir.Close()
	} else if errors.Is(err, fs.ErrPermission) {
		a.shutOut()
		return false
	}
	return true
}
