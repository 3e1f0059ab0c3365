package cache

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
)

// namesFile, in a node's directory, holds a CRC-32 and the dcpb.AuthAccounts that it is of.
const namesFile = "accounts"

// An accountSource is a Leader that also gives the names of users and groups.
type accountSource interface {
	Accounts(ctx context.Context, have []uint64) (*dcpb.AuthAccounts, error)
}

type names struct {
	account.Names
	accounts *dcpb.AuthAccounts
}

// Names returns the users and groups as this node has last fetched them. The pointer changes only when they do.
func (c *Cache) Names() *account.Names {
	if c == nil {
		return nil
	}
	return &c.names.Load().Names
}

// NewNames has a token, for one receiver, when the names have changed.
func (c *Cache) NewNames() <-chan struct{} {
	if c == nil {
		return nil
	}
	return c.newNames
}

// RefreshNames fetches the names. When it returns nil, they have every change that was acknowledged before the call.
func (c *Cache) RefreshNames(ctx context.Context) error {
	if c == nil {
		return nil
	}
	source, ok := c.cfg.Leader.(accountSource)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	select {
	case c.fetchingNames <- struct{}{}:
		defer func() { <-c.fetchingNames }()
	case <-ctx.Done():
		return ctx.Err()
	}
	old := c.names.Load().accounts
	var have []uint64
	for _, page := range old.Pages {
		have = append(have, page.Hash)
	}
	all, err := source.Accounts(ctx, have)
	if err == nil { // followNames is not woken again after another caller has succeeded
		unattended.Cluster.Report(ctx, c.cfg.Log, fetchNames, nil)
	}
	if err != nil || all.Version == old.Version {
		return err
	}
	for i, page := range all.Pages {
		if at := slices.Index(have, page.Hash); at >= 0 {
			all.Pages[i] = old.Pages[at]
		}
	}
	c.names.Store(namesOf(all))
	chans.Wake(c.newNames)
	err = writeChecked(filepath.Join(c.cfg.Dir, namesFile), all)
	unattended.LocalState.Report(context.WithoutCancel(ctx), c.cfg.Log, "save its copy of the names of users", err)
	if err != nil {
		c.cfg.Log.Warn("cannot save the names of users; after a restart they are fetched again", "err", err)
	}
	return nil
}

func (c *Cache) openNames() {
	c.wakeNames, c.newNames, c.fetchingNames = make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{}, 1)
	stored := &dcpb.AuthAccounts{}
	if _, err := readChecked(filepath.Join(c.cfg.Dir, namesFile), stored); err != nil {
		c.cfg.Log.Warn("tasks lack the names of users until this node has fetched them again", "err", err)
		stored.Reset()
	}
	c.names.Store(namesOf(stored))
}

// hearOfNames takes the version in the reply to a heartbeat. A leader of release 0.14 sends 0.
func (c *Cache) hearOfNames(version uint64) {
	if version != 0 && version != c.names.Load().accounts.Version {
		chans.Wake(c.wakeNames)
	}
}

// followNames runs beside the fetches of rules and logins, which must not wait for it.
func (c *Cache) followNames(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.wakeNames:
		}
		err := c.RefreshNames(ctx)
		unattended.Cluster.Report(ctx, c.cfg.Log, fetchNames, err)
		if err != nil && ctx.Err() == nil {
			c.cfg.Log.Debug("fetch the names of users", "err", err)
		}
	}
}

func namesOf(all *dcpb.AuthAccounts) *names {
	n := &names{accounts: all}
	for _, page := range all.Pages {
		for _, u := range page.Users {
			n.Users = append(n.Users, account.User{Name: u.Name, UID: u.Uid, GID: u.Gid, GIDs: u.Gids})
		}
		for _, g := range page.Groups {
			n.Groups = append(n.Groups, account.Group{Name: g.Name, GID: g.Gid})
		}
	}
	slices.SortFunc(n.Users, func(a, b account.User) int { return cmp.Compare(a.UID, b.UID) })
	slices.SortFunc(n.Groups, func(a, b account.Group) int { return cmp.Compare(a.GID, b.GID) })
	return n
}
