package node

import (
	"context"
	"errors"
	"os"

	"missingos/srv/auth/authclient"
	"missingos/srv/dc"
)

// examinesOutage tells whether the caller of the admin socket may see the cluster's health although the policy refuses
// that. A login needs a quorum of meta and does not outlive the daemon. So while there is none, root and the daemon's
// user may look on a full member, where they can read the cluster's keys anyway. It blocks for up to statusTimeout.
func (n *Node) examinesOutage(ctx context.Context) bool {
	caller, known := socketPeer(ctx)
	if !known || n.isWorker() || caller.uid != 0 && int(caller.uid) != os.Geteuid() {
		return false
	}
	asking, cancel := context.WithTimeout(context.WithoutCancel(ctx), statusTimeout) // a short deadline is no outage
	defer cancel()
	_, err := authclient.New(n.client).Standing(asking, n.id.Node)
	return err != nil && !errors.Is(err, dc.Denied)
}

// healthReader implements tree.Env.HealthReader.
func (n *Node) healthReader(ctx context.Context, path string) (dc.Principal, error) {
	caller, known := socketPeer(ctx)
	if !known {
		return dc.Principal{}, dc.Errorf(dc.Denied, "", "", "the caller is unknown")
	}
	who := n.auth.Identify(dc.Principal{UID: caller.uid, GID: noGroup, Node: n.id.Node})
	switch d := n.auth.Rules().Decide(who, dc.VerbRead, path, false); {
	case d.Allow:
		return who, nil
	case n.examinesOutage(ctx):
		return dc.System(n.id.Node), nil
	default: // not audited: `dcctl status` is open to all, and always asks
		return dc.Principal{}, dc.Errorf(dc.Denied, "", "", "%s", d.Why)
	}
}

// noGroup stands for the gid of a caller of the socket, which is not recorded.
const noGroup = 1<<32 - 1
