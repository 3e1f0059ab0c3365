package main

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// kinds gives every file of the mount the kind that stands for it in the table. A file that behaves like none of them
// needs a new source, target or feed. Patterns are those of path.Match, with the shell's braces. In them, NAME is what
// the test has made, and a file has the kind of its twin without ".json".
var kinds = map[string]string{
	"regular": `data/NAME/{,.dc/snapshots/*/}file`, // the tests of fs/datafs compare it with a local disk
	"row":     `kv/NAME/{,.dc/index/*/*/}value`,
	"lock":    `lock/NAME/value`,
	"past":    `{kv,lock}/NAME/.dc/at/*/value lock/NAME/.dc/stale/value lock/.dc/{stale,at/*}/NAME/value`,
	"generated": `.dc/{errors,stat,whoami} nodes/*/status nodes/.dc/addresses svc/{NAME,.dc/prometheus}
		data/.dc/{locks,stat,writeback} data{,/NAME}/.dc/cache data/NAME/.dc/{where,pieces}/file
		kv/NAME/.dc/{ranges,stat,top} {kv,topics}/.dc/trash/NAME/{contents,.dc/stat}
		lock/.dc/{session,sessions,stat} lock{,/NAME}/.dc/locks
		topics/NAME/.dc/{partitions,stat} topics/NAME/groups/g/{README,lag,members,partitions,stat}
		jobs/rejected jobs/NAME/{spec.yaml,status,versions/*,warnings,why}
		jobs/NAME/tasks/*/{exit,node,pid,status,usage}`,
	"unsized": `auth/{names,sessions,secrets/.dc/status} auth/protocols/*/{ca.pem,keys,status}
		auth/users/NAME/{id,status}
		debug/NAME/{stacks,status,waits} log/.dc/stat metrics/{alerts,cluster,jobs/NAME,nodes/*} trace/{slow,job/NAME/*}
		proc/*/*/{cmdline,environ,fd,stack,status,usage}`,
	"listing": `jobs/NAME/ps jobs/.dc/{disks,gpus,images,nodes,problems,ps,restored,volumes} proc/.dc/ps`,
	"stream": `data{,/NAME}/.dc/watch data/NAME/.dc/stat lock{,/NAME}/.dc/events {log,topics/NAME}/tail svc/_wait/NAME
		jobs/NAME/{events,results,wait} jobs/NAME/tasks/*/{env,stack,wait}`,
	"queue": `topics/NAME/groups/g/{next,take,.dc/consume}`,
	"clone": `auth/{check,login,s3-audit,seal} jobs/{new,plan,NAME/spec} jobs/NAME/tasks/*/{exec,session}
		trace/{live,.dc/slow}
		{jobs/.dc,log/.dc,proc/.dc,metrics}/query kv/NAME/.dc/{scan,search,watch} lock{,/NAME}/.dc/watch
		topics/NAME/.dc/{fetch,produce}`,
	"txn": `{lock,kv/NAME}/.dc/txn`,
	"ctl": `.dc/ctl {data,jobs,lock,log,trace}/.dc/ctl {data,kv,lock,topics}/NAME/.dc/ctl data{,/NAME}/.dc/create
		auth/{,protocols/*/,users/NAME/}ctl {debug/NAME,jobs/NAME,jobs/NAME/tasks/*,nodes/*,proc/*/*}/ctl
		jobs/.dc/{images,volumes}.ctl topics/NAME/groups/g/{ctl,ack,nack,extend} svc/.dc/register debug/NAME/when`,
	"setting":  `topics/NAME/groups/g/offset`,
	"load":     `kv/NAME/.dc/load`,
	"document": `auth/{authorities,groups/*,secrets/NAME,users/NAME/keys} metrics/{notify,rules/NAME}`,
	"policy":   `auth/policy`,
	"log":      `topics/NAME/{,p/*/}log auth/audit`,
	"syslog":   `log/{all,job/NAME,node/*}`,
	"joblog":   `jobs/NAME/log`,
	"output":   `jobs/NAME/tasks/*/{stdout,stderr}`,
	"workfile": `jobs/NAME/tasks/*/files/*`,
}

func TestEveryFileHasAKind(t *testing.T) {
	needDaemons(t)
	s := newSetup(options{mount: startCluster(t, 1)})
	defer s.close()
	w := walker{t: t, setup: s, names: namesInSource(t)}
	patterns := map[string]bool{} // whether it has matched
	for kind, list := range kinds {
		inTable := newTable(options{cells: regexp.MustCompile("^/[a-z]+/" + kind + "/")})
		if inTable.empty() && kind != "regular" {
			t.Errorf("the table has no cell of the kind %s", kind)
		}
		for _, pattern := range expand(strings.Fields(list)...) {
			patterns[pattern], w.names[path.Base(pattern)] = false, true
		}
	}
	for _, dir := range w.populate() {
		w.walk(dir)
	}
	own := regexp.MustCompile(s.name + `(-\w+)?`)
	for _, file := range w.files {
		general, known := own.ReplaceAllString(strings.TrimSuffix(file, ".json"), "NAME"), false
		for pattern := range patterns {
			if ok, _ := path.Match(pattern, general); ok {
				patterns[pattern], known = true, true
			}
		}
		if !known {
			t.Errorf("%s is of no known kind", file)
		}
	}
	for pattern, matched := range patterns {
		if !matched {
			t.Errorf("the walk has not found %s", pattern)
		}
	}
}

// expand expands braces that are not nested.
func expand(patterns ...string) (all []string) {
	for _, pattern := range patterns {
		before, rest, found := strings.Cut(pattern, "{")
		if !found {
			all = append(all, pattern)
			continue
		}
		choices, after, _ := strings.Cut(rest, "}")
		for choice := range strings.SplitSeq(choices, ",") {
			all = append(all, expand(before+choice+after)...)
		}
	}
	return all
}

// namesInSource returns what may be a name in the source of the trees, so the walk also finds a new unlisted file.
func namesInSource(t *testing.T) map[string]bool {
	literal := regexp.MustCompile(`(?:[nN]ame(?::| +==?) +|Files?\()"([._]?\w[\w.-]*)"`)
	names, source := map[string]bool{}, os.DirFS("../../fs")
	err := fs.WalkDir(source, ".", func(file string, _ fs.DirEntry, err error) error {
		if err != nil || path.Ext(file) != ".go" || strings.HasSuffix(file, "_test.go") {
			return err
		}
		text, err := fs.ReadFile(source, file)
		for _, m := range literal.FindAllSubmatch(text, -1) {
			names[string(m[1])] = true
		}
		return err
	})
	if err != nil || !names["next"] {
		t.Fatalf("the names in the source lack next: %v", err)
	}
	delete(names, ".go-fuse-epoll-hack") // go-fuse's own file, with which it turns poll off
	return names
}

type walker struct {
	*setup
	t       *testing.T
	names   map[string]bool // tried in every directory
	service string
	pid     string // of the service; other processes come and go
	files   []string
}

// populate puts something into every tree, and returns the directories at which to start.
func (w *walker) populate() []string {
	for _, tree := range []string{"kv", "topics"} {
		w.write(w.dir(tree)+"/.dc/ctl", "trash 1h\ndrop\n")
	}
	w.write(w.dir("data")+"/file", smallText)
	w.write(w.dir("data")+"/.dc/ctl", "snapshot s\n")
	pastRow := makePastRow(w.setup, `{"k":"v"}`)
	w.write(w.dir("kv")+"/.dc/ctl", "index i json:.k\n")
	index := path.Dir(w.await(w.dir("kv")+"/.dc/index/i/v/value", "k"))
	makeLockFile(w.setup, smallText)
	makeLog(w.setup, smallText)
	w.mkdir(w.dir("topics") + "/groups/g")
	w.dir("auth/users")
	w.write("auth/secrets/"+w.name, "secret")
	w.write("metrics/rules/"+w.name, "groups: []\n")
	job := w.job("service", "type: service", "echo up | tee file; exec sleep 600")
	w.await(job+"/tasks/0/stdout", "up")
	w.service, w.pid = path.Base(job), strings.TrimSpace(w.read(w.await(job+"/tasks/0/pid", "\n")))
	w.names["0"], w.names[w.service], w.names["file"] = true, true, true
	at := "/.dc/at/" + w.field("lock/.dc/stat", "revision")
	if w.err == nil {
		w.err = os.Remove(w.abs("data/" + w.service + ".sh"))
	}
	if w.err != nil {
		w.t.Fatal(w.err)
	}
	return []string{".", path.Dir(pastRow), index, "lock" + at, w.dir("lock") + at}
}

func (w *walker) walk(dir string) {
	names := maps.Clone(w.names)
	if _, err := os.Lstat(w.abs(dir + "/any-name")); err == nil { // every name exists here
		names = map[string]bool{w.service: true}
	}
	listed, err := os.ReadDir(w.abs(dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		w.t.Error(err)
	}
	for _, entry := range listed {
		names[entry.Name()] = true
	}
	if path.Dir(dir) == "proc" && dir != "proc/.dc" {
		names = map[string]bool{w.pid: true}
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		switch info, err := os.Lstat(w.abs(path.Join(dir, name))); {
		case err != nil:
		case info.IsDir():
			w.walk(path.Join(dir, name))
		case info.Mode().IsRegular():
			w.files = append(w.files, path.Join(dir, name))
		}
	}
}
