package jobspec

import (
	"cmp"

	"missingos/srv/dc/lazyregexp"
)

// NestedLabel is "true" on a node whose tasks may make user namespaces.
const NestedLabel = "dc.nested-containers"

// BuildahLabel is "true" on such a node if it can build images. It has the name that release 0.15 asks for.
const BuildahLabel = "dc.buildah"

// nestingCommand finds, outside comments, the commands that cannot work without a user namespace.
var nestingCommand = lazyregexp.New(`(?m)^(?:[^#\n]*[\s;&|(/'"])?(?:` +
	`(apptainer|singularity|podman|buildah)(?: +-\S+)* +(?:exec|run|shell|build|bud|instance)\b|(unshare|bwrap) +-)`)

// NestingWarning returns a line for a task that may not make user namespaces, if its script or command line runs a
// program that needs one. The kernel can answer such a program only with EPERM, which does not name the setting.
func NestingWarning(text string) string {
	found := nestingCommand.FindStringSubmatch(text)
	if found == nil {
		return ""
	}
	return cmp.Or(found[1], found[2]) + " needs user namespaces, which a task has only on a node with " +
		"dcd run --nested-containers, and not as the host's root; see dc-containers(7)"
}
