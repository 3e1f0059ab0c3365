package ctl

import (
	"errors"
	"fmt"
	"os"
	"path"
	"strings"

	"missingos/ctl/internal/mounted"
	"missingos/srv/dc/lazyregexp"
)

// explain adds, to an errno that came from the tree, the full text that the tree keeps for it.
func explain(env *Env, err error) string {
	if line := mounted.ErrorLine(env.mount, err); line != "" {
		return err.Error() + "\n  " + line
	}
	if advice := missingDirectory(env, err); advice != "" {
		return err.Error() + "; " + advice
	}
	return err.Error()
}

// missingDirectory names the table, topic or consumer group for whose lack a path was not found, or returns "".
func missingDirectory(env *Env, err error) string {
	failed, ok := errors.AsType[*os.PathError](err)
	if !ok || !errors.Is(err, os.ErrNotExist) {
		return ""
	}
	mount, err := env.mount()
	rest, inTree := strings.CutPrefix(failed.Path, mount+"/")
	if err != nil || !inTree {
		return ""
	}
	m := createdByMkdir.FindStringSubmatch(rest)
	if m == nil {
		return ""
	}
	kinds := []string{"table", "topic", "consumer group"}
	for i, dir := range []string{m[1], m[2], m[2] + m[3]} {
		if _, err := os.Stat(mount + "/" + dir); dir != "" && errors.Is(err, os.ErrNotExist) {
			return fmt.Sprintf("there is no %s %s; `mkdir %s/%s` creates it", kinds[i], path.Base(dir), mount, dir)
		}
	}
	return ""
}

var createdByMkdir = lazyregexp.New(`^(?:(kv/[^/]+)|(topics/[^/]+)(/groups/[^/]+)?)`)
