package s3state

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"time"

	"missingos/srv/dc/policy"
)

// A Key lets its holder act as a user, for as long as that user has the uid.
type Key struct {
	ID      string    `json:"access_key"`
	Secret  string    `json:"secret_key"`
	User    string    `json:"user"`
	UID     int       `json:"uid"`
	Created time.Time `json:"created"`
}

// A User is a user of /dc/auth.
type User struct {
	Name     string
	UID, GID int
	Groups   []int
	Disabled bool
}

var keyForm = regexp.MustCompile(`^DC[A-Z2-7]{18}$`)

// User reads a user's status. The error is fs.ErrNotExist if there is no such user.
func (s State) User(name string) (User, error) {
	if err := policy.CheckName(name); err != nil {
		return User{}, err
	}
	text, err := os.ReadFile(filepath.Join(s.Mount, "auth/users", name, "status.json"))
	if err != nil {
		return User{}, err
	}
	var status struct {
		UID, GID int
		GIDs     []string
		State    string
	}
	if err := json.Unmarshal(text, &status); err != nil {
		return User{}, fmt.Errorf("status of user %s: %w", name, err)
	}
	u := User{Name: name, UID: status.UID, GID: status.GID, Disabled: status.State != "enabled"}
	for _, word := range status.GIDs {
		gid, err := strconv.Atoi(word)
		if err != nil {
			return User{}, fmt.Errorf("status of user %s: %w", name, err)
		}
		u.Groups = append(u.Groups, gid)
	}
	return u, nil
}

// NewKey makes and stores a key. Its id and secret are as long as Amazon's, which some clients check.
func (s State) NewKey(u User) (Key, error) {
	k := Key{
		ID: "DC" + rand.Text()[:18], Secret: (rand.Text() + rand.Text())[:40],
		User: u.Name, UID: u.UID, Created: time.Now().UTC(),
	}
	text, err := json.Marshal(k)
	if err != nil {
		return Key{}, err
	}
	return k, s.write(s.Path(keysDir, k.ID), append(text, '\n'), 0o600, os.Link)
}

// Key reads a key. The error is fs.ErrNotExist if there is none with that id, which may be any text.
func (s State) Key(id string) (k Key, _ error) {
	if !keyForm.MatchString(id) {
		return k, fs.ErrNotExist
	}
	text, err := s.read(keysDir, id)
	if err == nil && (json.Unmarshal(text, &k) != nil || k.ID != id || k.Secret == "") {
		err = fmt.Errorf("%s is damaged; remove it", s.Path(keysDir, id))
	}
	return k, err
}

// Keys lists the keys by user, the oldest first.
func (s State) Keys() (keys []Key, _ error) {
	entries, err := os.ReadDir(s.Path(keysDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, e := range entries {
		if k, err := s.Key(e.Name()); err == nil {
			keys = append(keys, k)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	slices.SortFunc(keys, func(a, b Key) int {
		return cmp.Or(cmp.Compare(a.User, b.User), a.Created.Compare(b.Created))
	})
	return keys, nil
}

// Revoke removes a key durably.
func (s State) Revoke(k Key) error {
	dir, err := os.Open(s.Path(keysDir))
	if err != nil {
		return err
	}
	defer dir.Close()
	return cmp.Or(os.Remove(s.Path(keysDir, k.ID)), dir.Sync())
}
