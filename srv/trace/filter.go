package trace

import (
	"errors"
	"fmt"
	"os/user"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/dc/strict"
	"missingos/srv/dc/units"
)

// MaxFilterBytes bounds the text of a filter.
const MaxFilterBytes = 16 * dc.KiB

// OpNames are the values of [Op.Op].
var OpNames = strings.Fields(`access copy create fallocate flush fsync fsyncdir getattr getlk getxattr ioctl link
	listxattr lock lookup lseek mkdir mknod open opendir read readdir readlink release releasedir removexattr rename
	rmdir setattr setxattr statfs symlink tmpfile unlink unlock write`)

// A Filter selects operations. All its conditions must hold, and a list holds if one of its items does. The zero
// Filter selects all.
type Filter struct {
	Jobs   []string
	UIDs   []uint32
	Nodes  []string
	Ops    []string
	Paths  []string      // prefixes that start with /dc
	Slower time.Duration // took at least so long
	Errors bool

	// The rest applies only to live.
	Children bool // only the descendants of the process that writes the filter
	Others   bool // not that process itself
	JSON     bool // the reader wants JSON lines
}

// ParseFilter reads words such as `job=web op=read,write path=/dc/kv slower=10ms errors`. A path may also start with
// mount, the directory where the reader's tree is mounted. An error is dc.Invalid and names the word's position.
func ParseFilter(text []byte, mount string) (Filter, error) {
	if len(text) > MaxFilterBytes {
		return Filter{}, dc.Errorf(dc.Invalid, "filter", "", "it exceeds the limit of %d bytes", MaxFilterBytes)
	}
	words, err := strict.Words(text)
	if err != nil {
		return Filter{}, dc.Wrap(err, "filter", "")
	}
	var f Filter
	first := map[string]string{}
	for i, word := range words {
		same := []string{word}
		name, _, _ := strings.Cut(word, "=")
		if earlier, ok := first[name]; ok && name != "path" {
			same = []string{earlier, word} // which Apply refuses unless they agree
		}
		first[name] = word
		if err := strict.Apply(same, f.options(mount)...); err != nil {
			return Filter{}, dc.Errorf(dc.Invalid, "filter", "", "word %d: %w", i+1, err)
		}
	}
	return f, nil
}

func (f *Filter) options(mount string) []strict.Option {
	return []strict.Option{
		listOption("job", "JOB", &f.Jobs, func(s string) (string, error) { return s, nil }),
		listOption("user", "USER", &f.UIDs, parseUser),
		listOption("node", "NODE", &f.Nodes, func(s string) (string, error) { return s, nil }),
		listOption("op", "OP", &f.Ops, parseOp),
		strict.Value("path", "PREFIX", func(s string) error {
			if s == "" {
				return errors.New("expected a path such as /dc/kv")
			}
			f.Paths = append(f.Paths, TreePath(s, mount))
			return nil
		}),
		strict.Value("slower", "DURATION", func(s string) (err error) {
			if f.Slower, err = units.ParseDuration(s); err != nil {
				return errors.New("expected a duration such as 10ms")
			}
			return nil
		}),
		strict.Flag("errors", &f.Errors),
		strict.Flag("children", &f.Children),
		strict.Flag("others", &f.Others),
		strict.Value("format", "text|json", func(s string) error {
			if f.JSON = s == "json"; !f.JSON && s != "text" {
				return errors.New("expected text or json")
			}
			return nil
		}),
	}
}

func listOption[T any](name, usage string, to *[]T, parse func(string) (T, error)) strict.Option {
	return strict.Value(name, usage+",...", func(list string) error {
		*to = nil
		for item := range strings.SplitSeq(list, ",") {
			if item == "" {
				return errors.New("a name is empty")
			}
			v, err := parse(item)
			if err != nil {
				return err
			}
			*to = append(*to, v)
		}
		return nil
	})
}

func parseUser(name string) (uint32, error) {
	if uid, err := strconv.ParseUint(name, 10, 32); err == nil {
		return uint32(uid), nil
	}
	u, err := user.Lookup(name)
	if err != nil {
		return 0, errors.New("this node knows no such user; give a uid")
	}
	uid, err := strconv.ParseUint(u.Uid, 10, 32)
	return uint32(uid), err
}

func parseOp(name string) (string, error) {
	if !slices.Contains(OpNames, name) {
		return "", fmt.Errorf("unknown operation; known are %s", strings.Join(OpNames, " "))
	}
	return name, nil
}

// TreePath turns a prefix that starts with mount, with /dc, or with the name of a tree into one that starts with /dc.
func TreePath(prefix, mount string) string {
	for _, root := range []string{mount, span.Root} {
		if rest, ok := strings.CutPrefix(prefix, root); ok && root != "" && (rest == "" || rest[0] == '/') {
			prefix = rest
			break
		}
	}
	whole := path.Join(span.Root, prefix)
	if strings.HasSuffix(prefix, "/") && whole != span.Root {
		whole += "/"
	}
	return whole
}

// Matches evaluates the conditions that need nothing but the operation.
func (f *Filter) Matches(op *span.Op) bool {
	switch {
	case op.Took < f.Slower,
		f.Errors && op.Errno == 0,
		len(f.UIDs) > 0 && !slices.Contains(f.UIDs, op.UID),
		len(f.Ops) > 0 && !slices.Contains(f.Ops, op.Name),
		len(f.Jobs) > 0 && (op.Task == nil || !slices.Contains(f.Jobs, op.Task.Job)):
		return false
	}
	return len(f.Paths) == 0 || f.hasPrefix(op.Path) || op.To != span.Path{} && f.hasPrefix(op.To)
}

func (f *Filter) hasPrefix(p span.Path) bool {
	text := p.String()
	return slices.ContainsFunc(f.Paths, func(prefix string) bool { return strings.HasPrefix(text, prefix) })
}
