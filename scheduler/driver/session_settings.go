package driver

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"missingos/scheduler/driver/session"
	"missingos/scheduler/driver/shim"
)

// applySettings gives the command of a session the variables, the user and the directory that it asks for.
func (p *Process) applySettings(order *shim.Session, start *session.Start) error {
	for _, e := range start.Env {
		name, _, ok := strings.Cut(e, "=")
		if !ok || name == "" || strings.Contains(e, "\x00") {
			return fmt.Errorf("%.60q is not NAME=VALUE", e)
		}
		order.Env = slices.DeleteFunc(order.Env, func(old string) bool { return strings.HasPrefix(old, name+"=") })
		order.Env = append(order.Env, e)
	}
	switch {
	case start.Workdir != "" && !path.IsAbs(start.Workdir):
		return fmt.Errorf("the directory %.80q is not an absolute path", start.Workdir)
	case start.User != "" && (p.Docker == nil || !p.HasRange()):
		return errors.New("another user needs an image with docker: true, on a node with user namespaces")
	case p.Docker != nil:
		order.User, order.Workdir = start.User, start.Workdir
	case start.Workdir != "": // a shell has the task's permissions, which the shim does not
		line := fmt.Sprintf(`cd %s || exit %d; exec "$@"`, shellQuote(start.Workdir), shim.CannotStart)
		order.Command = append([]string{"/bin/sh", "-c", line, "dc"}, order.Command...)
	}
	return nil
}
