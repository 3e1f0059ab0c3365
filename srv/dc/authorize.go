package dc

// A Verb is what a request wants to do with a path.
type Verb string

// The verbs.
const (
	VerbRead  Verb = "read"
	VerbWrite Verb = "write"
	// VerbExec is for executing a file, and for submitting a job or running a command in it.
	VerbExec Verb = "exec"
	// VerbUse is for a service that tells reads from writes itself, by the modes of its files.
	VerbUse Verb = "use"
	// VerbAdmin is for what only root and the daemons may do.
	VerbAdmin Verb = "admin"
)

// Authorize is the check that every request handler begins with. It refuses a request without a principal, and
// VerbAdmin to all but root. path is below /dc. The owner and mode of what is there are checked by the service that
// stores them, with [Principal.May] or [Principal.Owns].
func Authorize(p Principal, verb Verb, path string) error {
	switch {
	case p.Node == 0:
		return Errorf(Denied, "", path, "the request has no principal: it names no node")
	case p.Via != nil && p.Via.Anonymous:
		return Errorf(Denied, "", path, "uid %d is not logged in on this node; run `dcctl login USER`", p.UID)
	case verb != VerbAdmin || p.Privileged():
		return nil
	case p.Via == nil || p.Via.Believed:
		return Errorf(Denied, "", path, "only root may do this, not uid %d", p.UID)
	}
	return Errorf(Denied, "", path, "only an administrator may do this, not uid %d", p.UID)
}
