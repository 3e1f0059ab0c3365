package main

import (
	"errors"
	"fmt"
	"io"
	"os"

	"missingos/srv/node"
)

const resetAdminUsage = `usage: dcd reset-admin --user NAME --key FILE [--dir DIRECTORY]

Gives a cluster an administrator again after the keys of all are lost. Run it on a stopped full member, and start that
node. As soon as the cluster has a quorum, the user exists, is enabled, is in the group admin and has only the keys in
FILE. The act is recorded in /dc/auth/audit.

flags:
  --user NAME       the user, who need not exist
  --key FILE        SSH public keys, as in authorized_keys
  --dir DIRECTORY   the stopped node's data directory (default /var/lib/dc)

example:
  systemctl stop dcd
  dcd reset-admin --user ada --key ~/.ssh/id_ed25519.pub
  systemctl start dcd
  dcctl login ada --key ~/.ssh/id_ed25519

exit status: 0 done, 1 failed, 2 wrong usage
`

func resetAdmin(args []string, stderr io.Writer) error {
	f := newFlags("reset-admin", stderr)
	f.Usage = func() { fmt.Fprint(stderr, resetAdminUsage) }
	user, keyFile := f.String("user", "", "the user"), f.String("key", "", "a file of SSH public keys")
	if err := f.parse(args); err != nil {
		return err
	}
	if *user == "" || *keyFile == "" {
		return usageError{errors.New("reset-admin needs --user NAME and --key FILE")}
	}
	keys, err := os.ReadFile(*keyFile)
	if err != nil {
		return fmt.Errorf("--key: %w", err)
	}
	if err := node.ResetAdmin(f.dir, *user, keys); err != nil {
		return err
	}
	fmt.Fprintf(stderr, "start the node with \"dcd run --dir %s\"; then run \"dcctl login %s\"\n", f.dir, *user)
	return nil
}
