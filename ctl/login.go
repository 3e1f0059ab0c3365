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

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
)

// agentTimeout leaves a person time to confirm a signature, within the life of a statement.
const agentTimeout = 90 * time.Second

type loginOptions struct {
	key  string
	oidc bool
	life time.Duration
	only []string
}

func loginCommand() *Command {
	return &Command{
		Noun: "login", Args: "[USER]", Short: "log in on this node with an SSH key or certificate, or by OIDC",
		Long: "Signs a statement with one of the keys in /dc/auth/users/USER/keys. All processes of your uid on this " +
			"node then act as USER, until the login expires or you log out. Only the user's own uid and root can " +
			"log in. Without --key, the keys of ssh-agent and then those in ~/.ssh are tried, beginning with the " +
			"one that worked last time. A key with a passphrase must be in the agent.\n" +
			"A certificate of an authority in /dc/auth/authorities does as well. It is taken from the agent, or " +
			"from KEY-cert.pub beside its key.\n" +
			"With --oidc it prints an address of the cluster's OpenID Connect provider, and waits until you have " +
			"signed in there, with a browser on any machine. USER may then be left out.\n" +
			"With plain tools: sign with ssh-keygen -Y sign, as `cat /dc/auth/login` describes.",
		Example: "dcctl login ada\ndcctl login ada --key ~/.ssh/id_ed25519 --for 1h --only /dc/data/src:ro\n" +
			"dcctl login --oidc",
		Flags: func(fs *flag.FlagSet) any {
			o := &loginOptions{life: account.DefaultLogin}
			fs.StringVar(&o.key, "key", "", "the `file` of a private key, or of a public key that ssh-agent holds")
			fs.BoolVar(&o.oidc, "oidc", false, "log in at the OpenID Connect provider in /dc/auth/ctl")
			const usage = "the login's `duration`, up to 30d, or 24h with --oidc (default 8h)"
			fs.Func("for", usage, func(s string) (err error) {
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
			o, user := opts.(*loginOptions), strings.Join(args, "")
			switch err := policy.CheckName(user); {
			case len(args) > 1 || len(args) == 0 && !o.oidc:
				return usagef("login needs one user")
			case len(args) == 1 && err != nil:
				return usagef("%v", err)
			case o.oidc && o.key != "":
				return usagef("give either --oidc or --key")
			case o.oidc && o.life > dc.MaxOIDCLogin:
				return usagef("a login with --oidc lasts up to %d hours", dc.MaxOIDCLogin/time.Hour)
			}
			return until(ctx, func() error { return runLogin(ctx, env, user, o) })
		},
	}
}

// words are the options as /dc/auth/login takes them.
func (o *loginOptions) words() string {
	words := fmt.Sprintf("for=%s", o.life)
	for _, only := range o.only {
		words += " only=" + strconv.Quote(only)
	}
	return words
}

func runLogin(ctx context.Context, env *Env, user string, o *loginOptions) error {
	mount, err := env.mount()
	if err != nil {
		return err
	}
	for i, only := range o.only {
		if rest, ok := strings.CutPrefix(only, mount); ok && (rest == "" || rest[0] == '/' || rest[0] == ':') {
			o.only[i] = "/dc" + rest
		}
	}
	var s account.Session
	if file := filepath.Join(mount, "auth/login"); o.oidc {
		s, err = loginAtProvider(ctx, env, file, user, o)
	} else {
		s, err = loginWithKeys(env, file, user, o)
	}
	if err != nil {
		return err
	}
	if env.JSON {
		return json.NewEncoder(env.Stdout).Encode(s)
	}
	limit := ""
	if len(s.Only) > 0 {
		limit = ", only for " + strings.Join(s.Only, " ")
	}
	_, err = fmt.Fprintf(env.Stdout, "logged in as %s on %s until %s%s\n",
		s.User, s.Node, s.Expires.Format(time.RFC3339), limit)
	return err
}

func loginWithKeys(env *Env, file, user string, o *loginOptions) (s account.Session, _ error) {
	signers, done, err := findSigners(env, o.key)
	if err != nil {
		return s, err
	}
	defer done()
	last := lastKeyOf(env, user)
	var refusedCertificate error // the refusal of a key that is tried later would hide it
	for i, signer := range last.first(signers) {
		if s, err = loginWith(env, file, signer, user, o); err == nil {
			last.remember(signer)
		}
		if _, ofMount := errors.AsType[*os.PathError](err); err == nil || ofMount && !errors.Is(err, os.ErrPermission) {
			return s, err
		}
		if _, isCertificate := keyIn(signer.PublicKey()); isCertificate && i < len(signers)-1 {
			refusedCertificate = errors.New(explain(env, err))
		}
	}
	return s, errors.Join(refusedCertificate, err)
}

// loginWith logs in with one key.
func loginWith(env *Env, file string, signer ssh.Signer, user string, o *loginOptions) (none account.Session, _ error) {
	statement, err := askLogin(env, file, fmt.Appendln(nil, "statement", user, o.words()))
	if err != nil {
		return none, err
	}
	// The key must not sign for more than was asked, whatever the node offers.
	s, err := account.ParseStatement(statement)
	if err != nil || s.User != user || !slices.Equal(s.Only, o.only) || s.Expires.Sub(s.Issued) != o.life {
		return none, fmt.Errorf("the node offers another statement than was asked for: %.400q", statement)
	}
	signature, err := account.Sign(signer, statement)
	if err != nil {
		return none, fmt.Errorf("sign with key %s: %w", ssh.FingerprintSHA256(signer.PublicKey()), err)
	}
	return askLoginJSON[account.Session](env, file, append(statement, signature...))
}

func askLoginJSON[T any](env *Env, file string, request []byte) (answer T, _ error) {
	text, err := askLogin(env, file, request)
	if err != nil {
		return answer, err
	}
	if err := json.Unmarshal(text, &answer); err != nil {
		return answer, fmt.Errorf("the answer of /dc/auth/login: %w", err)
	}
	return answer, nil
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
		if _, isCertificate := key.(*ssh.Certificate); isCertificate {
			signer, _, _ = readKey(strings.TrimSuffix(keyFile, certificateSuffix))
			if signers := certified(signer, keyFile); signers != nil {
				return signers, func() {}, nil
			}
		} else if signer != nil || err != nil {
			return append(certified(signer, certificateBeside(keyFile)), signer), func() {}, err
		}
		public = key
	}
	held, done, agentErr := agentSigners(env.Getenv("SSH_AUTH_SOCK"))
	if public != nil {
		signers = agentSignersFor(held, public, certificateBeside(keyFile))
	} else if signers = held; env.Getenv("HOME") != "" {
		for _, name := range []string{"id_ed25519", "id_ecdsa", "id_rsa"} {
			file := filepath.Join(env.Getenv("HOME"), ".ssh", name)
			if signer, _, _ := readKey(file); signer != nil {
				signers = append(append(signers, certified(signer, certificateBeside(file))...), signer)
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
