package ctl

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"missingos/srv/s3state"
)

func s3KeyCommands() []*Command {
	return []*Command{
		{
			Noun: "s3", Verb: "key", Args: "USER", Short: "print a user's S3 access key and its secret",
			Long: "USER is a name in /dc/auth/users, and requests with the key have that user's rights. The command " +
				"prints the user's newest key, and makes one if there is none. It needs root. Other users run it, " +
				"and `s3 keys` and `s3 revoke`, for themselves as the whole command of ssh(1); see dc-ssh(7).",
			Example: "mkdir /dc/auth/users/ada\nexport $(dcctl s3 key ada)",
			Flags: func(fs *flag.FlagSet) any {
				return fs.Bool("new", false, "make a further key; the others stay valid")
			},
			Run: s3Run(1, printS3Key),
		},
		{
			Noun: "s3", Verb: "keys", Short: "list the S3 access keys, without their secrets",
			Long: "With plain tools: ls /dc/data/.dc-s3/keys", Example: "dcctl s3 keys",
			Run: s3Run(0, listS3Keys),
		},
		{
			Noun: "s3", Verb: "revoke", Args: "KEY|USER", Short: "revoke an S3 access key, or all keys of a user",
			Long: "Within a second, new requests with the key are refused, and so are URLs that it has signed.\n" +
				"With plain tools: rm /dc/data/.dc-s3/keys/KEY",
			Example: "dcctl s3 revoke ada",
			Run:     s3Run(1, revokeS3Keys),
		},
	}
}

func printS3Key(_ context.Context, c s3Call) error {
	if inSSHSession() {
		return errOnlyAtGateway
	}
	if err := c.prepare(); err != nil {
		return err
	}
	user, err := c.user(c.args[0])
	if err != nil {
		return err
	}
	keys, err := c.state.Keys()
	if err != nil {
		return err
	}
	keys = slices.DeleteFunc(keys, func(k s3state.Key) bool { return !k.IsOf(user) })
	var key s3state.Key
	if len(keys) > 0 && !*c.opts.(*bool) {
		key, err = c.state.Key(keys[len(keys)-1].ID)
	}
	if key.ID == "" && err == nil || errors.Is(err, s3state.ErrLost) {
		key, err = c.state.NewKey(user)
	}
	if err != nil {
		return err
	}
	if c.JSON {
		return json.NewEncoder(c.Stdout).Encode(key)
	}
	_, err = fmt.Fprintf(c.Stdout, "AWS_ACCESS_KEY_ID=%s\nAWS_SECRET_ACCESS_KEY=%s\n", key.ID, key.Secret)
	return err
}

// user finds a user who can have a key. It adds root, whom a cluster in mode open knows without a record.
func (c s3Call) user(name string) (s3state.User, error) {
	dir := c.path("auth/users/" + name)
	if name == "root" {
		if err := os.MkdirAll(dir, 0o777); err != nil {
			return s3state.User{}, err
		}
	}
	user, err := c.state.User(name)
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("there is no user %s; add one with `mkdir %s`", name, dir)
	} else if user.Disabled {
		err = fmt.Errorf("user %s is disabled", name)
	}
	return user, err
}

func listS3Keys(_ context.Context, c s3Call) error {
	if inSSHSession() {
		return errOnlyAtGateway
	}
	keys, err := c.state.Keys()
	if err != nil {
		return err
	}
	return c.printKeys(keys)
}

func revokeS3Keys(_ context.Context, c s3Call) error {
	if inSSHSession() {
		return errOnlyAtGateway
	}
	keys, err := c.state.Keys()
	if err != nil {
		return err
	}
	keys = slices.DeleteFunc(keys, func(k s3state.Key) bool { return k.ID != c.args[0] && k.User != c.args[0] })
	if len(keys) == 0 {
		return fmt.Errorf("%s is neither a key nor a user who has one; see `dcctl s3 keys`", c.args[0])
	}
	for _, k := range keys {
		if err := c.state.Revoke(k); err != nil {
			return err
		}
	}
	return c.printKeys(keys)
}

func (c s3Call) printKeys(keys []s3state.Key) error {
	t := &table{columns: []string{"access_key", "user", "created"}}
	for _, k := range keys {
		t.rows = append(t.rows, []string{k.ID, k.User, k.Created.Format(time.RFC3339)})
	}
	return t.print(c.Stdout, c.JSON)
}
