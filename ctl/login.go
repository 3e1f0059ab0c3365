package ctl

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"

	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
)

// agentTimeout leaves a person time to confirm a signature, within the life of a statement.
const agentTimeout = 90 * time.Second

type loginOptions struct {
	key  string
	life time.Duration
	only []string
}

func loginCommand() *Command {
	return &Command{
		Noun: "login", Args: "USER", Short: "log in on this node with an SSH key",
		Long: "Signs a statement with one of the keys in /dc/auth/users/USER/keys. All processes of your uid on this " +
			"node then act as USER, until the login expires or you log out. Only the user's own uid and root can " +
			"log in. Without --key, the keys of ssh-agent and then those in ~/.ssh are tried, beginning with the " +
			"one that worked last time. A key with a passphrase must be in the agent.\n" +
			"With plain tools: sign with ssh-keygen -Y sign, as `cat /dc/auth/login` describes.",
		Example: "dcctl login ada\ndcctl login ada --key ~/.ssh/id_ed25519 --for 1h --only /dc/data/src:ro",
		Flags: func(fs *flag.FlagSet) any {
			o := &loginOptions{life: account.DefaultLogin}
			fs.StringVar(&o.key, "key", "", "the `file` of a private key, or of a public key that ssh-agent holds")
			fs.Func("for", "the login's `duration`, up to 30d (default 8h)", func(s string) (err error) {
				o.life, err = account.ParseLife(s)
				return err
			})
			fs.Func("only", "allow only this `path`, or PATH:ro to read it; may be repeated", func(s string) error {
				o.only = append(o.only, s)
				return nil
			})
			return o
		},
		Run: func(ctx context.Context, env *Env, opts any, args []string) error {
			if len(args) != 1 {
				return usagef("login needs one user")
			}
			if err := policy.CheckName(args[0]); err != nil {
				return usagef("%v", err)
			}
			return until(ctx, func() error { return runLogin(env, args[0], opts.(*loginOptions)) })
		},
	}
}

func runLogin(env *Env, user string, o *loginOptions) error {
	mount, err := env.mount()
	if err != nil {
		return err
	}
	for i, only := range o.only {
		if rest, ok := strings.CutPrefix(only, mount); ok && (rest == "" || rest[0] == '/' || rest[0] == ':') {
			o.only[i] = "/dc" + rest
		}
	}
	signers, done, err := findSigners(env, o.key)
	if err != nil {
		return err
	}
	defer done()
	var session []byte
	last := lastKeyOf(env, user)
	for _, signer := range last.first(signers) {
		if session, err = loginWith(env, filepath.Join(mount, "auth/login"), signer, user, o); err == nil {
			last.remember(signer)
		}
		if _, ofMount := errors.AsType[*os.PathError](err); err == nil || ofMount && !errors.Is(err, os.ErrPermission) {
			break
		}
	}
	if err != nil {
		return err
	}
	if env.JSON {
		_, err = env.Stdout.Write(session)
		return err
	}
	var s account.Session
	if err := json.Unmarshal(session, &s); err != nil {
		return fmt.Errorf("the answer of /dc/auth/login: %w", err)
	}
	limit := ""
	if len(s.Only) > 0 {
		limit = ", only for " + strings.Join(s.Only, " ")
	}
	_, err = fmt.Fprintf(env.Stdout, "logged in as %s on %s until %s%s\n",
		s.User, s.Node, s.Expires.Format(time.RFC3339), limit)
	return err
}

// loginWith logs in with one key, and returns the session as JSON.
func loginWith(env *Env, file string, signer ssh.Signer, user string, o *loginOptions) ([]byte, error) {
	request := fmt.Sprintf("statement %s for=%s", user, o.life)
	for _, only := range o.only {
		request += " only=" + strconv.Quote(only)
	}
	statement, err := askLogin(env, file, []byte(request+"\n"))
	if err != nil {
		return nil, err
	}
	// The key must not sign for more than was asked, whatever the node offers.
	s, err := account.ParseStatement(statement)
	if err != nil || s.User != user || !slices.Equal(s.Only, o.only) || s.Expires.Sub(s.Issued) != o.life {
		return nil, fmt.Errorf("the node offers another statement than was asked for: %.400q", statement)
	}
	signature, err := account.Sign(signer, statement)
	if err != nil {
		return nil, fmt.Errorf("sign with key %s: %w", ssh.FingerprintSHA256(signer.PublicKey()), err)
	}
	return askLogin(env, file, append(statement, signature...))
}

func askLogin(env *Env, file string, request []byte) ([]byte, error) {
	var answer bytes.Buffer
	quiet := *env
	quiet.Stdout = &answer
	err := call(&quiet, file, bytes.NewReader(request))
	return answer.Bytes(), err
}

// findSigners returns the keys to try, at least one. They can sign until done is called.
func findSigners(env *Env, keyFile string) (signers []ssh.Signer, done func(), _ error) {
	var public ssh.PublicKey
	if keyFile != "" {
		signer, key, err := readKey(keyFile)
		if signer != nil || err != nil {
			return []ssh.Signer{signer}, func() {}, err
		}
		public = key
	}
	signers, done, agentErr := agentSigners(env.Getenv("SSH_AUTH_SOCK"))
	if public != nil {
		signers = slices.DeleteFunc(signers, func(s ssh.Signer) bool {
			return !bytes.Equal(s.PublicKey().Marshal(), public.Marshal())
		})
	} else if home := env.Getenv("HOME"); home != "" {
		for _, name := range []string{"id_ed25519", "id_ecdsa", "id_rsa"} {
			if signer, _, _ := readKey(filepath.Join(home, ".ssh", name)); signer != nil {
				signers = append(signers, signer)
			}
		}
	}
	if len(signers) > 0 {
		return signers, done, nil
	}
	done()
	missing := errors.New("no key to sign with: name one with --key, or add one to ssh-agent with ssh-add")
	if public != nil {
		missing = fmt.Errorf(
			"%s is a public key or has a passphrase, and ssh-agent does not hold it; add it with ssh-add", keyFile)
	}
	return nil, nil, errors.Join(missing, agentErr)
}

// readKey returns a signer, or only the public key if the file has no private key that can be used as it is.
func readKey(path string) (ssh.Signer, ssh.PublicKey, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, nil, err
	}
	signer, err := ssh.ParsePrivateKey(text)
	if err == nil {
		return signer, nil, nil
	}
	if locked, ok := errors.AsType[*ssh.PassphraseMissingError](err); ok && locked.PublicKey != nil {
		return nil, locked.PublicKey, nil
	}
	beside, _ := os.ReadFile(path + ".pub")
	for _, text := range [][]byte{text, beside} {
		if public, _, _, _, err := ssh.ParseAuthorizedKey(text); err == nil {
			return nil, public, nil
		}
	}
	return nil, nil, fmt.Errorf("%s is not an SSH key: %w", path, err)
}

// agentSigners returns the keys of the agent at a socket, if there is one. done is never nil.
func agentSigners(socket string) (_ []ssh.Signer, done func(), _ error) {
	if socket == "" {
		return nil, func() {}, nil
	}
	conn, err := net.DialTimeout("unix", socket, agentTimeout)
	if err != nil {
		return nil, func() {}, fmt.Errorf("ssh-agent: %w", err)
	}
	_ = conn.SetDeadline(time.Now().Add(agentTimeout)) // it fails only on a closed connection
	signers, err := agent.NewClient(conn).Signers()
	return signers, func() { _ = conn.Close() }, err
}
