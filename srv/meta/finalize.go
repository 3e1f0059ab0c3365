package meta

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

const (
	// decideTimeout bounds the wait for the outcome of the command that finalizes.
	decideTimeout = 30 * time.Second
	// maxNamedNodes bounds the nodes that a refusal names.
	maxNamedNodes = 10
)

// Finalize raises the format version. A daemon of the previous release applies log entries before it registers, so
// its record cannot show that it stays away. Every member must therefore first make that release refuse its directory
// (docs/design/upgrades.md#finalizing).
func (s *Service) Finalize(ctx context.Context, req *dcpb.FinalizeRequest) (*dcpb.FinalizeReply, error) {
	t, _, err := s.admit("finalize", req.Header, true)
	if err != nil {
		return nil, err
	}
	members, format, err := t.membersAndFormat(ctx)
	if err != nil {
		return nil, err
	}
	reply := &dcpb.FinalizeReply{FormatVersion: format, Already: isCurrent(format)}
	if !reply.Already {
		// The check changes nothing, so a refusal normally leaves nothing to undo.
		if err := s.askMembers(ctx, dcpb.DaemonFinalizeRequest_STEP_CHECK, members); err != nil {
			return nil, err
		}
		if members, err = s.decide(ctx, t); err != nil {
			return nil, err
		}
		reply.FormatVersion = dc.FormatVersion.String()
	}
	failed := s.cfg.Finalize(ctx, dcpb.DaemonFinalizeRequest_STEP_COMMIT, members)
	for _, n := range members {
		if failed[dc.NodeID(n.Id)] != nil {
			reply.NotTold = append(reply.NotTold, n.Name)
		}
	}
	return reply, nil
}

// isCurrent tells whether a cluster with this format version writes the formats of this release.
func isCurrent(format string) bool { return format != "" && dc.KnowsFormat(format, dc.FormatVersion) }

// decide prepares all members and replicates the format version. No node joins meanwhile.
func (s *Service) decide(ctx context.Context, t *term) (members []*dcpb.MetaMapNode, err error) {
	t.finalizing.Lock()
	defer t.finalizing.Unlock()
	members, format, err := t.membersAndFormat(ctx)
	if err != nil || isCurrent(format) {
		return members, err
	}
	if err := s.askMembers(ctx, dcpb.DaemonFinalizeRequest_STEP_PREPARE, members); err != nil {
		return nil, err
	}
	// Another leader may have told the nodes meanwhile that nothing is under way.
	if now, _ := s.leading("finalize"); now != t {
		return nil, dc.Errorf(dc.NotLeader, "finalize", "", "the leader of the meta group has changed")
	}
	// The lock must outlast the command, also if the caller leaves.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), decideTimeout)
	defer cancel()
	_, err = t.do(ctx, t.replica.NewID(), &command.MetaCommand{
		Op: &command.MetaCommand_Finalize{Finalize: &command.MetaFinalize{Format: dc.FormatVersion.String()}},
	})
	if err == nil {
		s.cfg.Log.Info("upgrade finalized", "format", dc.FormatVersion.String())
	}
	return members, err
}

// Finalized tells a prepared node how the attempt that has prepared it has ended.
func (s *Service) Finalized(ctx context.Context, req *dcpb.FinalizeRequest) (*dcpb.FinalizeReply, error) {
	t, _, err := s.admit("finalize", req.Header, true)
	if err != nil {
		return nil, err
	}
	t.finalizing.RLock()
	defer t.finalizing.RUnlock()
	reply := &dcpb.FinalizeReply{}
	return reply, t.replica.View(ctx, func(r storage.Reader) error { reply.FormatVersion = meta.Format(r); return nil })
}

func (t *term) membersAndFormat(ctx context.Context) (members []*dcpb.MetaMapNode, format string, err error) {
	if err := t.made(); err != nil {
		return nil, "", err
	}
	err = t.replica.View(ctx, func(r storage.Reader) error {
		for n := range meta.Nodes(r) {
			if n.State == command.MetaNode_STATE_ACTIVE {
				members = append(members, mapNode(n))
			}
		}
		format = meta.Format(r)
		return nil
	})
	return members, format, err
}

// askMembers has all members take a step, and names those that are too old or do not.
func (s *Service) askMembers(
	ctx context.Context, step dcpb.DaemonFinalizeRequest_Step, members []*dcpb.MetaMapNode,
) error {
	if err := TooOld(members); err != nil {
		return err
	}
	var causes []string
	failed := s.cfg.Finalize(ctx, step, members)
	for _, n := range members {
		switch err := failed[dc.NodeID(n.Id)]; {
		case errors.Is(err, dc.Unsupported):
			causes = append(causes, n.Name+" has gone back to an older version")
		case errors.Is(err, dc.Unavailable):
			causes = append(causes, n.Name+" does not answer")
		case err != nil:
			causes = append(causes, fmt.Sprintf("%s: %v", n.Name, err))
		}
	}
	if len(causes) == 0 {
		return nil
	}
	return dc.Errorf(dc.Busy, "finalize", "", "%s; every node must be up and run %s or later: start it, or remove it "+
		"with `dcctl node rm`, and finalize again", firstFew(causes), dc.FormatVersion)
}

// TooOld names the members whose registered version keeps the cluster from being finalized, or returns nil.
func TooOld(nodes []*dcpb.MetaMapNode) error {
	var old []string
	for _, n := range nodes {
		if !n.Removed && !dc.KnowsFormat(n.Version, dc.FormatVersion) {
			old = append(old, n.Name+" runs "+dc.RunningVersion(n.Version))
		}
	}
	if len(old) == 0 {
		return nil
	}
	return dc.Errorf(dc.Busy, "finalize", "", "%s; install %s or later on every node and restart it first",
		firstFew(old), dc.FormatVersion)
}

func firstFew(items []string) string {
	if more := len(items) - maxNamedNodes; more > 0 {
		items = append(slices.Clone(items[:maxNamedNodes]), fmt.Sprintf("and %d more", more))
	}
	return strings.Join(items, ", ")
}
