package ctl

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// A meter shows on a terminal how much has passed.
type meter struct {
	env   *Env
	bytes int64
	shown time.Time
}

func (m *meter) Write(b []byte) (int, error) {
	if m.bytes += int64(len(b)); time.Since(m.shown) > lookEvery {
		m.shown = time.Now()
		m.env.showLine(fmt.Sprintf("%d MiB", m.bytes/dc.MiB))
	}
	return len(b), nil
}

// pour copies in large pieces, and shows how far it is.
func (e *Env) pour(to io.Writer, from io.Reader) error {
	m := &meter{env: e}
	defer e.showLine("")
	_, err := io.CopyBuffer(io.MultiWriter(to, m), onlyReader{from}, make([]byte, dc.MiB))
	return err
}

// openInTable opens a control file and writes a line to it, if there is one.
func (e *Env) openInTable(table, file, line string) (*os.File, error) {
	path, err := e.inTree(filepath.Join("kv", table, ".dc", file))
	if err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err == nil && line != "" {
		if _, err = fmt.Fprintln(f, line); err != nil {
			f.Close()
		}
	}
	return f, err
}

func kvDump() *Command {
	return &Command{
		Noun: "kv", Verb: "dump", Args: "TABLE FILE", Short: "write all keys and values to a file, as JSON lines",
		Long: "The dump is written to FILE.part and renamed to FILE when it is complete. If the table keeps " +
			"history, the dump shows the table at one revision, and running the command again resumes an " +
			"interrupted dump. A row with a time to live has the field \"expires\", which kv load keeps.\n" +
			"With plain tools: read /dc/kv/TABLE/.dc/scan with expires, at= and after=",
		Example: "dcctl kv dump users users.jsonl",
		Run: func(ctx context.Context, env *Env, _ any, args []string) error {
			if len(args) != 2 {
				return usagef("kv dump needs a table and a file")
			}
			return until(ctx, func() error { return runKVDump(env, args[0], args[1]) })
		},
	}
}

// A dumpMark says what FILE.part is a part of. It lies in FILE.at.
type dumpMark struct {
	ID, Revision, Oldest uint64
	Created, History     string
	Expires              bool // its rows have their times of expiry
}

func runKVDump(env *Env, table, file string) error {
	stat, err := env.inTree(filepath.Join("kv", table, ".dc/stat"))
	var now dumpMark
	if err = cmp.Or(err, readStatus(stat, &now)); err != nil {
		return err
	}
	if now.Expires, err = scansExpiry(env, table); err != nil {
		return err
	}
	// The directory may be another user's, who could put links at these two names.
	part, err := os.OpenFile(file+".part", os.O_RDWR|os.O_CREATE|os.O_APPEND|unix.O_NOFOLLOW, 0o666)
	if err != nil {
		return err
	}
	defer part.Close()
	if err := unix.Flock(int(part.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return fmt.Errorf("another dump is writing %s: %w", part.Name(), err)
	}
	request, err := resumeDump(env, table, part, file+".at", now)
	if err != nil {
		return err
	}
	if now.Expires {
		request += " expires"
	}
	rows, err := env.openInTable(table, "scan", request)
	if err != nil {
		return err
	}
	defer rows.Close()
	if err := cmp.Or(env.pour(part, rows), part.Sync()); err != nil {
		return err
	}
	return cmp.Or(os.Remove(file+".at"), os.Rename(part.Name(), file))
}

// scansExpiry tells whether scans have the times at which rows expire, and warns if not.
func scansExpiry(env *Env, table string) (bool, error) {
	rows, err := env.openInTable(table, "scan", "expires from=a to=a")
	if err == nil {
		defer rows.Close()
		_, err = io.Copy(io.Discard, onlyReader{rows})
	}
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EOPNOTSUPP) { // the first is the answer of 0.15
		fmt.Fprintln(env.Stderr, "dcctl: the dump has no times to live, because the upgrade to 0.16 is not finalized")
		return false, nil
	}
	return err == nil, err
}

func writeDumpMark(name string, text []byte) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC|unix.O_NOFOLLOW, 0o666)
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	return cmp.Or(err, f.Close())
}

// resumeDump cuts part back to what can be kept, and gives the request for the rest.
func resumeDump(env *Env, table string, part *os.File, markFile string, now dumpMark) (request string, err error) {
	var was dumpMark
	text, _ := os.ReadFile(markFile)
	info, err := part.Stat()
	same := err == nil && info.Size() > 0 && json.Unmarshal(text, &was) == nil && was.ID == now.ID && was.Created == now.Created
	same = same && was.Expires == now.Expires
	if !same || was.History == "none" || now.History == "none" || was.Revision < now.Oldest {
		if err := cmp.Or(part.Truncate(0), part.Sync()); err != nil {
			return "", err
		}
		text, _ = json.Marshal(now)
		if was, err = now, writeDumpMark(markFile, text); err != nil || now.History == "none" {
			return "format=json", err
		}
	} else {
		fmt.Fprintf(env.Stderr, "dcctl: resuming %s at revision %d\n", part.Name(), was.Revision)
	}
	last, size := "", int64(0)
	for lines := bufio.NewReader(part); ; {
		var row struct {
			Key   string
			Key64 []byte
		}
		line, err := lines.ReadBytes('\n')
		if err != nil || json.Unmarshal(line, &row) != nil {
			if err := checkDumped(env, table, was.Revision, last); err != nil {
				return "", err
			}
			return fmt.Sprintf("at=%d after=%q", was.Revision, last), part.Truncate(size)
		}
		last, size = row.Key+string(row.Key64), size+int64(len(line))
	}
}

// checkDumped fails if the part that is kept lacks rows that the caller may not read. A scan tells of those only at its
// end, which the earlier run may not have reached. The expression matches no value, so no row is sent again.
func checkDumped(env *Env, table string, revision uint64, last string) error {
	if os.Geteuid() == 0 || last == "" {
		return nil
	}
	rows, err := env.openInTable(table, "scan", fmt.Sprintf("at=%d to=%q match=a^", revision, last))
	if err != nil {
		return err
	}
	defer rows.Close()
	return env.pour(io.Discard, rows)
}
