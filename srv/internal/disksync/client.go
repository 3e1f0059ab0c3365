package disksync

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/internal/disksync/syncpb"
	"missingos/srv/tree"
)

const (
	// maxWait bounds the wait for other nodes, since a worker could say for ever that it is syncing. A kernel keeps
	// dirty pages for 30 s.
	maxWait = 5 * time.Minute
	// stopSpread is how much later than this node another one may be told to stop, and still find it running.
	stopSpread = 500 * time.Millisecond
	askEvery   = 100 * time.Millisecond

	catalogGroup = dc.KindData + "/0"
)

// Below returns when the disks in a tree have all that was written to them before the call. It waits for a node that
// does not answer until that has lost its tasks.
func Below(ctx context.Context, env *tree.Env, top file.Ino) error {
	if _, err := env.Client.Group(dc.KindJobs); err != nil {
		return nil // no task has run yet
	}
	id := rand.Uint64()
	return awaitSync(ctx, func(group string) (reply *syncpb.SyncReply, _ error) {
		g, err := env.Client.Group(group)
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		defer cancel()
		ask := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
			reply, err = syncpb.NewTreeClient(cc).Sync(ctx, &syncpb.SyncRequest{Header: h, Id: id, Top: uint64(top)})
			return err
		}
		err = env.Client.Query(ctx, g, ask)
		return reply, err
	})
}

// awaitSync repeats a request to the leader of jobs until nothing is pending. Files must not depend on that group, so
// without it the leader of the snapshots' catalog has all nodes sync.
func awaitSync(ctx context.Context, askLeader func(group string) (*syncpb.SyncReply, error)) error {
	group, began := dc.KindJobs, time.Now()
	for answered := began; ; {
		reply, err := askLeader(group)
		switch {
		case errors.Is(err, dc.Unsupported): // the leader runs 0.14
			return nil
		case errors.Is(err, dc.Unavailable) && ctx.Err() == nil && group == dc.KindJobs:
			group = catalogGroup
		case err != nil:
			return dc.Wrap(err, "sync the mounted disks", "")
		case len(reply.Silent) == 0 && !reply.Pending:
			return nil
		case time.Since(began) > maxWait:
			return dc.Errorf(dc.Unavailable, "", "", "a mounted disk has not been synced within %v", maxWait)
		case len(reply.Silent) == 0:
			answered = time.Now()
		case time.Since(answered) <= dc.RestartHold:
		case group == dc.KindJobs:
			return dc.Errorf(dc.Unavailable, "", "", "cannot sync the disks on %s, which does not answer",
				strings.Join(reply.Silent, ", "))
		case !reply.Pending: // the silent nodes have lost their leases, and with them their disks
			return nil
		}
		dc.Progress(ctx)
		retry.Sleep(ctx, askEvery)
	}
}

// BeforeStop keeps a full member running until the other nodes have synced their disks, for which they may need its
// vote and its blocks. It needs no leader. If there are disks it asks twice, since their nodes may soon stop too.
func BeforeStop(ctx context.Context, env *tree.Env) {
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	if awaitOthers(ctx, env) && retry.Sleep(ctx, stopSpread) {
		awaitOthers(ctx, env)
	}
	if ctx.Err() != nil {
		env.Log.Warn("other nodes are still syncing their disks, and this one stops all the same")
	}
}

// awaitOthers tells whether there may be disks. A node that is busy syncing can miss an answer.
func awaitOthers(ctx context.Context, env *tree.Env) (found bool) {
	q := &syncpb.SyncRequest{Id: rand.Uint64()}
	for lastPending := (time.Time{}); ; {
		began := time.Now()
		reply := askNodes(ctx, env, q, func(n tree.Member) bool { return n.ID != env.Node && !n.Down })
		late := time.Since(began) >= tree.NodeTimeout
		if found = found || reply.Found || late; reply.Pending {
			lastPending = time.Now()
		} else if !late || time.Since(lastPending) > dc.SessionTTL {
			return found
		}
		if !retry.Sleep(ctx, askEvery) {
			return found
		}
	}
}
