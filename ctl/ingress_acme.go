package ctl

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc/keydir"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/strict"
)

// ingressRenewTimeout is longer than the ingress lets an order take.
const ingressRenewTimeout = 4 * time.Minute

// prepareACME makes the ingress' directory, and stores the account binding. Others could read that in the spec.
func (o *ingressOptions) prepareACME(mount string) error {
	dir, server := keydir.Dir{Mount: mount, Name: keydir.Ingress}, keydir.ACMEServer(o.acme)
	if err := dir.Create(server); err != nil || o.bindingID == "" {
		return err
	}
	text, err := os.ReadFile(o.bindingKey)
	if err == nil {
		text, err = strict.Text(text)
	}
	if err != nil {
		return fmt.Errorf("--acme-eab-key: %w", err)
	}
	encoded := strings.NewReplacer("+", "-", "/", "_").Replace(strings.Trim(string(text), " \t\r\n="))
	key, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil || len(key) == 0 {
		return fmt.Errorf("--acme-eab-key: %s must hold only the HMAC key, in base64", o.bindingKey)
	}
	binding, _ := json.Marshal(keydir.ACMEBinding{ID: o.bindingID, Key: key}) // these types cannot fail
	sealed, err := dir.Seal(binding)
	if err != nil {
		return err
	}
	return dir.Write(dir.Path(server, keydir.ACMEBindingFile), sealed, 0o600, os.Rename)
}

func renewIngressHost(ctx context.Context, e endpoint, _ any, args []string) error {
	if os.Geteuid() != 0 {
		return errors.New("only root can renew a certificate of the ingress")
	}
	if _, err := e.urls(); err != nil {
		return err
	}
	routes, err := ingressRoutes(ctx, e)
	if err != nil {
		return err
	}
	host := strings.ToLower(args[0])
	fromACME := func(row []string) bool { return row[0] == host && strings.HasPrefix(row[len(row)-1], "acme") }
	if !hostForm.MatchString(host) || !slices.ContainsFunc(routes.rows, fromACME) {
		return fmt.Errorf("%q is not a host with a certificate from ACME; see `dcctl ingress status`", host)
	}
	dir, renewal := keydir.Dir{Mount: e.root, Name: keydir.Ingress}, rand.Text()
	if err := dir.Create(keydir.ACMERenewals); err != nil {
		return err
	}
	if err := dir.Write(dir.Path(keydir.ACMERenewals, host), []byte(renewal), 0o600, os.Rename); err != nil {
		return err
	}
	return awaitIngressOrder(ctx, dir, host, renewal)
}

// awaitIngressOrder looks in the directories of all servers that the ingress has used. It outlasts errors of the mount.
func awaitIngressOrder(ctx context.Context, dir keydir.Dir, host, renewal string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, ingressRenewTimeout,
		errors.New("the order is requested, but has no outcome yet; see `dcctl job logs ingress`"))
	defer cancel()
	for retry.Sleep(ctx, lookEvery) {
		servers, _ := os.ReadDir(dir.Path())
		for _, server := range servers {
			var outcome keydir.ACMEOutcome
			text, _ := dir.Read(server.Name(), keydir.ACMEHosts, host)
			if json.Unmarshal(text, &outcome) != nil || outcome.Renewal != renewal {
				continue
			}
			if outcome.Problem != "" {
				return fmt.Errorf("no new certificate for %s: %q", host, outcome.Problem)
			}
			return nil
		}
	}
	return context.Cause(ctx)
}
