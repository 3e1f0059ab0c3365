package main

import (
	"context"
	"crypto/ed25519"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"

	"golang.org/x/crypto/ssh"
)

const (
	// enforceRounds is how often the two modes take turns. The difference is smaller than the drift of one long run.
	enforceRounds = 21
	benchUser     = "bench"
)

// A modeLoad is one measurement in mode open (index 0) and in mode enforce (index 1).
type modeLoad struct {
	name    string
	callers int
	do      func(path string) error
	totals  [2]result
	rates   [2][]float64
}

// enforcing measures puts and gets through the mount in mode open without a login, and in mode enforce with one. The
// cluster must have no administrators of its own.
func enforcing(ctx context.Context, b *bench) (err error) {
	root, key := b.cluster.Mount(1), filepath.Join(b.tmp, "bench.key")
	table := filepath.Join(root, "kv", "bench-enforce")
	if err := addBenchAdmin(root, key); err != nil {
		return err
	}
	defer func() {
		err = errors.Join(err, setMode(root, key, false), os.WriteFile(filepath.Join(root, "auth/groups/admin"), nil, 0),
			os.Remove(filepath.Join(root, "auth/users", benchUser)), write(table+"/.dc/ctl", []byte("drop\n")))
	}()
	if err := os.Mkdir(table, 0o755); err != nil {
		return err
	}
	put := func(path string) error { return write(path, value) }
	loads := []*modeLoad{
		{name: "put", callers: 1, do: put},
		{name: "put", callers: 16, do: put},
		{name: "get", callers: 1, do: read},
		{name: "get", callers: 16, do: read},
	}
	for turn := range 2 * enforceRounds {
		mode := (turn + 1) / 2 % 2 // open, enforce, enforce, open, open, ...
		if turn%2 == 1 {
			if err := setMode(root, key, mode == 1); err != nil {
				return err
			}
		}
		for _, l := range loads {
			r := measure(ctx, l.callers, b.time/8, func(_ context.Context, caller, _ int) error {
				return l.do(filepath.Join(table, fmt.Sprint("k", caller)))
			})
			if err := errors.Join(r.err, ctx.Err()); err != nil {
				return err
			}
			t := &l.totals[mode]
			t.ops, t.took, t.each = t.ops+r.ops, t.took+r.took, append(t.each, r.each...)
			l.rates[mode] = append(l.rates[mode], r.perSecond())
		}
	}
	for _, l := range loads {
		l.print(&b.table)
	}
	return nil
}

func (l *modeLoad) print(t *table) {
	for i, mode := range []string{"open", "enforce"} {
		slices.Sort(l.totals[i].each)
		t.rate("enforce", l.name+" 128 B, mode "+mode, l.callers, l.totals[i])
	}
	var costs []float64
	for round, open := range l.rates[0] {
		costs = append(costs, 100*(1-l.rates[1][round]/open))
	}
	slices.Sort(costs)
	t.figure("enforce", "  fewer "+l.name+"s, median of rounds", fmt.Sprintf("%.1f%%", costs[len(costs)/2]),
		fmt.Sprintf("quartiles %.1f%% and %.1f%%; aim: under 3%%", costs[len(costs)/4], costs[3*len(costs)/4]))
}

// addBenchAdmin makes an administrator, and writes the private key to keyFile.
func addBenchAdmin(root, keyFile string) error {
	_, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return err
	}
	signer, err := ssh.NewSignerFromKey(private)
	if err != nil {
		return err
	}
	block, err := ssh.MarshalPrivateKey(private, benchUser)
	if err != nil {
		return err
	}
	user := filepath.Join(root, "auth/users", benchUser)
	return errors.Join(
		os.WriteFile(keyFile, pem.EncodeToMemory(block), 0o600),
		os.Mkdir(user, 0o755),
		os.WriteFile(filepath.Join(user, "keys"), ssh.MarshalAuthorizedKey(signer.PublicKey()), 0),
		os.WriteFile(filepath.Join(root, "auth/groups/admin"), []byte(benchUser+"\n"), 0),
	)
}

// setMode leaves the caller logged in for mode enforce, and logged out for mode open.
func setMode(root, keyFile string, enforce bool) error {
	dcctl := func(args ...string) error {
		cmd := exec.Command("dcctl", args...)
		cmd.Env = append(os.Environ(), "DC_MOUNT="+root)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("dcctl %s: %w: %s", args[0], err, out)
		}
		return nil
	}
	ctl := filepath.Join(root, "auth/ctl")
	if enforce {
		return errors.Join(dcctl("login", benchUser, "--key", keyFile), write(ctl, []byte("mode enforce\n")))
	}
	return errors.Join(write(ctl, []byte("mode open\n")), dcctl("logout"))
}
