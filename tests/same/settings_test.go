package same

import (
	"path"
	"regexp"
	"strings"
	"testing"
)

// notSettings are the words in control files that leave no setting behind, by the kind of file.
var notSettings = map[string]string{
	"/dc/.dc/ctl":            "forget-errors",
	"/dc/data/*/.dc/ctl":     "clone remove-tree snapshot drop-snapshot rollback trust-disk restore-disk",
	"/dc/debug/*/ctl":        "freeze thaw core",
	"/dc/jobs/*/ctl":         jobCommands,
	"/dc/jobs/*/tasks/*/ctl": "stop kill restart signal",
	// A drain is a step towards a node's removal, which the replacement of every node takes.
	"/dc/nodes/*/ctl": "undrain",
}

const jobCommands = "stop kill restart signal chown start scale rollback promote pause thaw drain-task resume rerun pin"

var ownName = regexp.MustCompile(`\b(plain|old\d|node\d|\d+)\b`)

// checkSettings fails for a word of a control file that the set-up has changed in no file of that kind. The defaults
// are those of a fresh cluster, and of the things called "plain". A setting that has no default is shown as a comment.
func checkSettings(t *testing.T, fresh []entry, set picture) {
	defaults := map[string]map[string]string{} // by the kind of file
	for _, e := range fresh {
		if path.Base(e.Path) == "ctl" && e.Path != "data/.dc/ctl" {
			defaults["/dc/"+ownName.ReplaceAllString(e.Path, "*")] = settings(e.Content)
		}
	}
	files := map[string]map[string]string{}
	for key, value := range set {
		file, name, _ := strings.Cut(key, ":")
		if path.Base(file) != "ctl" || strings.HasPrefix(name, "st_") {
			continue
		}
		if files[file] == nil {
			files[file] = map[string]string{}
		}
		files[file][name] = value
		if strings.Contains(file, "/plain/") {
			defaults[ownName.ReplaceAllString(file, "*")] = files[file]
		}
	}
	for kind, values := range defaults {
		for name, value := range values {
			word := strings.TrimPrefix(name, "# ")
			if !strings.Contains(" "+notSettings[kind]+" ", " "+word+" ") && !changed(files, kind, name, value) {
				t.Errorf("testdata/setup.sh leaves %q at its default in every %s", word, kind)
			}
		}
	}
}

// changed tells whether a file of the kind has another value for the setting, or none, as for "on" after "off".
func changed(files map[string]map[string]string, kind, name, byDefault string) bool {
	for file, values := range files {
		if ok, _ := path.Match(kind, file); !ok {
			continue
		}
		word, isComment := strings.CutPrefix(name, "# ")
		if value, has := values[word]; isComment && has || !isComment && (!has || value != byDefault) {
			return true
		}
	}
	return false
}
