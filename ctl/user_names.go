package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// userNamesTimeout is how long a command waits for the names of users, which need a quorum.
	userNamesTimeout = 2 * time.Second
	// userNamesKept is how long a command that keeps running uses them.
	userNamesKept = time.Minute
)

// userNames are names by decimal uid.
type userNames struct {
	cluster, machine map[string]string
	read             time.Time
}

// userNames reads /dc/auth/names.json. If that fails, the commands show numbers.
func (e *Env) userNames(ctx context.Context) *userNames {
	if e.users != nil && time.Since(e.users.read) < userNamesKept {
		return e.users
	}
	e.users = &userNames{machine: map[string]string{}, read: time.Now()}
	ctx, cancel := context.WithTimeout(ctx, userNamesTimeout)
	defer cancel()
	var text []byte
	reader := &Env{Dir: e.Dir, Mount: e.Mount, impatient: true}
	err := until(ctx, func() error {
		path, err := reader.inTree("auth/names.json")
		if err == nil {
			text, err = os.ReadFile(path)
		}
		return err
	})
	if err == nil {
		_ = json.Unmarshal(text, &e.users.cluster)
	}
	return e.users
}

// ownerName returns the name of a uid in the cluster, else on this machine, else the uid.
func (e *Env) ownerName(ctx context.Context, uid string) string {
	if uid == "0" {
		return "root"
	}
	names := e.userNames(ctx)
	if names.machine[uid] == "" {
		names.machine[uid] = machineUser(uid)
	}
	return cmp.Or(names.cluster[uid], names.machine[uid])
}

func machineUser(uid string) string {
	if u, err := user.LookupId(uid); err == nil {
		return u.Username
	}
	return uid
}

// readJobs reads the table of jobs with the names of their owners. JSON keeps the uid, and gets owner_name too.
func (e *Env) readJobs(ctx context.Context) (*table, error) {
	t, err := e.readTable("jobs/.dc/ps")
	if err != nil || !slices.Contains(t.columns, "owner") {
		return t, err
	}
	at := slices.Index(t.columns, "owner")
	for i, row := range t.rows {
		if name := e.ownerCell(ctx, row[at]); e.JSON {
			t.rows[i] = append(row, name)
		} else {
			row[at] = name
		}
	}
	if e.JSON {
		t.columns = append(t.columns, "owner_name")
	}
	return t, nil
}

// nameProcesses names the users that the nodes know only by number.
func (e *Env) nameProcesses(ctx context.Context, l *listing) {
	for i := range l.processes {
		if p := &l.processes[i]; p.User == strconv.FormatUint(uint64(p.UID), 10) {
			p.User = cmp.Or(e.userNames(ctx).cluster[p.User], p.User)
		}
	}
}

// processUser returns the uid for a name that only the cluster knows, and any other word as it is.
func (e *Env) processUser(ctx context.Context, word string) string {
	if _, err := user.Lookup(word); word != "" && err != nil {
		for uid, name := range e.userNames(ctx).cluster {
			if name == word {
				return uid
			}
		}
	}
	return word
}

// addVolumeOwners names the owners of other users' local volumes, whose names end in @UID.
func (e *Env) addVolumeOwners(ctx context.Context, t *table) {
	for i, row := range t.rows {
		name := "-"
		if _, uid, ok := strings.Cut(t.cell(row, "volume"), "@"); ok && t.cell(row, "type") == "local" {
			name = e.ownerCell(ctx, uid)
		}
		t.rows[i] = slices.Insert(row, len(row)-1, name)
	}
	t.columns = slices.Insert(t.columns, len(t.columns)-1, "owner_name")
}

// ownerCell is ownerName for a table. In JSON it is a string, even if there is only the number.
func (e *Env) ownerCell(ctx context.Context, uid string) string {
	if e.JSON {
		return strconv.Quote(e.ownerName(ctx, uid))
	}
	return e.ownerName(ctx, uid)
}
