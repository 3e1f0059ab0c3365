package ctl

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
)

// A protocol is one that dcd listens for, with its directory in /dc/auth/protocols.
type protocol struct{ name, title string }

// A protocolCall is one run of a verb of a protocol.
type protocolCall struct {
	*Env
	protocol
	root string // the mount
	dir  string
	opts any
	args []string
}

type protocolOptions struct {
	account.Listen
	noTLS, hasPort bool
}

func (p protocol) run(arguments int, verb func(protocolCall, context.Context) error,
) func(context.Context, *Env, any, []string) error {
	return endpointRun(p.name, p.title, arguments, func(ctx context.Context, e endpoint, opts any, args []string) error {
		dir := e.path("auth/" + account.ProtocolsDir + p.name)
		if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("this node's daemon is too old for %s; see `dcctl upgrade status`", p.title)
		}
		return verb(protocolCall{e.Env, p, e.root, dir, opts, args}, ctx)
	})
}

// runForKeys is run for the verbs that the SSH gateway runs itself.
func (p protocol) runForKeys(use string, arguments int, verb func(protocolCall, context.Context) error,
) func(context.Context, *Env, any, []string) error {
	return func(ctx context.Context, env *Env, opts any, args []string) error {
		if inSSHSession() {
			return onlyAtGateway(p.name + " " + use)
		}
		return p.run(arguments, verb)(ctx, env, opts, args)
	}
}

func (p protocol) flags(fs *flag.FlagSet) any {
	o, ports := new(protocolOptions), account.Protocols[p.name]
	port := strconv.Itoa(ports.TLS)
	if ports.Plain != ports.TLS {
		port += fmt.Sprintf(", or %d with --no-tls", ports.Plain)
	}
	usage := "the `port` on each node (default " + port + "); with 0 each picks a free one"
	fs.Func("port", usage, func(word string) error {
		port, err := strconv.ParseUint(word, 10, 16)
		if o.Port, o.hasPort = int(port), true; err != nil {
			return errors.New("must be between 0 and 65535")
		}
		return nil
	})
	plain := "passwords then cross the network in the clear"
	if account.UsesCertificates(p.name) {
		plain = "clients then have no certificates, so it needs --anonymous"
	}
	fs.BoolVar(&o.noTLS, "no-tls", false, "do not encrypt; "+plain)
	usage = "let clients without a " + account.CredentialOf(p.name) + " act as this `user`"
	fs.Func("anonymous", usage, func(user string) error {
		o.Anonymous = user
		return policy.CheckName(user)
	})
	fs.Func("name", "a further `host` name or address for the certificates; may be repeated", func(host string) error {
		o.Names = append(o.Names, host)
		return account.CheckHost(host)
	})
	return o
}

func (c protocolCall) tell(words ...string) error {
	return os.WriteFile(c.dir+"/ctl", []byte(strings.Join(words, " ")+"\n"), 0)
}

func (c protocolCall) start(ctx context.Context) error {
	o := c.opts.(*protocolOptions)
	if o.TLS = !o.noTLS; !o.hasPort {
		o.Port = account.Protocols[c.name].Of(o.TLS)
	}
	if err := c.tell(append([]string{"start"}, o.Words()...)...); err != nil {
		return err
	}
	s, err := c.awaitNodes(ctx)
	if err != nil {
		return err
	}
	if failed := listenersIn(s, account.ListenerFailed); failed != "" {
		return fmt.Errorf("%s has not started on all members: %s; they keep trying until `dcctl %s stop` or a start "+
			"with other flags", c.title, failed, c.name)
	}
	if o.TLS {
		fmt.Fprintf(c.Stderr, "Clients must trust %s/ca.pem.\n", c.dir)
	}
	return c.print(s)
}

func (c protocolCall) stop(ctx context.Context) error {
	if err := c.tell("stop"); err != nil {
		return err
	}
	_, err := c.awaitNodes(ctx)
	return err
}

// awaitNodes waits until the members that are not down have applied the settings, or have failed to.
func (c protocolCall) awaitNodes(ctx context.Context) (s account.ProtocolStatus, _ error) {
	defer c.showLine("")
	for since := time.Now(); ctx.Err() == nil; time.Sleep(lookEvery) {
		s = account.ProtocolStatus{}
		if err := readStatus(c.dir+"/status", &s); err != nil {
			return s, err
		}
		pending := listenersIn(s, account.ListenerPending)
		if pending == "" {
			return s, nil
		} else if time.Since(since) > endpointStartTimeout {
			return s, fmt.Errorf("the change is stored, but these members have not applied it: %s", pending)
		}
		c.showLine("waiting for " + pending)
	}
	return s, ctx.Err()
}

// listenersIn names the nodes that are in a state, with their problems.
func listenersIn(s account.ProtocolStatus, state account.ListenerState) string {
	var all []string
	for _, l := range s.Nodes {
		if l.State == state && l.Problem != "" {
			all = append(all, l.Node+" ("+l.Problem+")")
		} else if l.State == state {
			all = append(all, l.Node)
		}
	}
	return strings.Join(all, ", ")
}

func (c protocolCall) printStatus(context.Context) error {
	var s account.ProtocolStatus
	if err := readStatus(c.dir+"/status", &s); err != nil {
		return err
	}
	return c.print(s)
}

// print fails if no endpoint is ready.
func (c protocolCall) print(s account.ProtocolStatus) (err error) {
	floating := c.floatingEndpoints(s)
	if c.JSON {
		err = json.NewEncoder(c.Stdout).Encode(struct {
			account.ProtocolStatus
			Floating []string `json:"floating,omitempty"`
		}{s, floating})
	} else if s.On {
		t := &table{columns: []string{"node", "state", "endpoint", "problem"}}
		for _, l := range s.Nodes {
			t.rows = append(t.rows, []string{l.Node, string(l.State), cmp.Or(l.Endpoint, "-"), cmp.Or(l.Problem, "-")})
		}
		for _, place := range floating {
			t.rows = append(t.rows, []string{floatingRow, string(account.ListenerReady), place, "-"})
		}
		err = t.print(c.Stdout, false)
	}
	if s.AnonymousProblem != "" {
		fmt.Fprintf(c.Stderr, "warning: clients without a %s are refused: %s\n", account.CredentialOf(c.name),
			s.AnonymousProblem)
	}
	switch {
	case err != nil:
		return err
	case !s.On:
		return fmt.Errorf("%s is off; run `dcctl %s start`", c.title, c.name)
	case len(s.Endpoints) == 0:
		return fmt.Errorf("%s is not ready on any node", c.title)
	}
	return nil
}

func (c protocolCall) floatingEndpoints(s account.ProtocolStatus) []string {
	var rows [][]string
	for _, l := range s.Nodes {
		if l.State == account.ListenerReady {
			rows = append(rows, []string{l.Node, l.Endpoint})
		}
	}
	return endpoint{Env: c.Env, root: c.root}.floatingEndpoints(rows)
}

func (c protocolCall) authority() ([]byte, error) {
	text, err := os.ReadFile(c.dir + "/ca.pem")
	if err == nil && len(text) == 0 {
		err = fmt.Errorf("there is no certificate yet; run `dcctl %s start`", c.name)
	}
	return text, err
}

func (c protocolCall) printAuthority(context.Context) error {
	text, err := c.authority()
	if err != nil {
		return err
	}
	return c.printCertificate(text)
}

func (c protocolCall) makeKey(context.Context) error {
	user, password := c.args[0], rand.Text()
	if err := policy.CheckName(user); err != nil {
		return usagef("%v", err)
	}
	hash := account.PasswordHash(password)
	if err := c.tell("key", user, fmt.Sprintf("%x", hash)); err != nil {
		return err
	}
	if c.JSON {
		key := map[string]string{"key": account.PasswordID(hash), "user": user, "password": password}
		return json.NewEncoder(c.Stdout).Encode(key)
	}
	_, err := fmt.Fprintf(c.Stdout, "%s_USER=%s\n%[1]s_PASSWORD=%[3]s\n", strings.ToUpper(c.name), user, password)
	return err
}

func (c protocolCall) keys() (*table, error) {
	text, err := os.ReadFile(c.dir + "/keys")
	return parseTable(string(text)), err
}

func (c protocolCall) listKeys(context.Context) error {
	t, err := c.keys()
	if err != nil {
		return err
	}
	return t.print(c.Stdout, c.JSON)
}

func (c protocolCall) revoke(context.Context) error {
	t, err := c.keys()
	if err != nil {
		return err
	}
	word := c.args[0]
	t.rows = slices.DeleteFunc(t.rows, func(row []string) bool {
		return t.cell(row, "key") != word && t.cell(row, "user") != word
	})
	if len(t.rows) == 0 {
		return fmt.Errorf("%s is neither a key nor a user who has one; see `dcctl %s %s`", word, c.name, c.listVerb())
	}
	if err := c.tell("revoke", word); err != nil {
		return err
	}
	for _, row := range t.rows {
		row[slices.Index(t.columns, "state")] = "revoked"
	}
	return t.print(c.Stdout, c.JSON)
}
