package meta

import (
	"cmp"
	"context"
	"slices"
	"strconv"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage/command"
)

const (
	// largeReplicas is how many replicas each group has in a large cluster.
	largeReplicas = 5
	// A cluster becomes large with largeFrom full members, and stays so down to largeUntil. Thanks to the gap,
	// replacing two machines does not shrink and grow every group.
	largeFrom  = 9
	largeUntil = 7
)

var replicaSettings = map[string]uint32{"auto": 0, "3": replicasWanted, "5": largeReplicas}

// Replicas tells how many replicas every group should have, after changing the setting if the request has one. The
// controller then adds or removes replicas.
func (s *Service) Replicas(ctx context.Context, req *dcpb.ReplicasRequest) (*dcpb.ReplicasReply, error) {
	const op = "set replicas"
	t, _, err := s.admit(op, req.Header, true)
	if err != nil {
		return nil, err
	}
	v, err := s.currentView(ctx, t)
	if err != nil {
		return nil, err
	}
	fixed, want := uint32(v.fixedReplicas), uint32(v.replicas)
	if req.Setting != "" {
		var known bool
		if fixed, known = replicaSettings[req.Setting]; !known {
			return nil, dc.Errorf(dc.Invalid, op, "", "%q is not 3, 5 or auto", req.Setting)
		}
		if err := s.cfg.Formats.Check(dc.Format014); err != nil {
			return nil, dc.Wrap(err, op, "")
		}
		if want, err = s.setReplicas(ctx, t, rpc.RequestID(req.Header), v, &fixed); err != nil {
			return nil, err
		}
	}
	reply := &dcpb.ReplicasReply{Setting: "auto", Replicas: want, FullMembers: uint32(v.fullMembers())}
	if fixed != 0 {
		reply.Setting = strconv.Itoa(int(fixed))
	}
	return reply, nil
}

// adjustReplicas makes the records of all groups follow the setting and the size of the cluster.
func (s *Service) adjustReplicas(ctx context.Context, t *term, v *view) error {
	want := cmp.Or(v.fixedReplicas, v.automaticReplicas())
	differs := func(g viewGroup) bool { return g.want != want }
	if !slices.ContainsFunc(v.groups, differs) || s.cfg.Formats.Check(dc.Format014) != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	_, err := s.setReplicas(ctx, t, t.replica.NewID(), v, nil)
	return err
}

// setReplicas returns the number of replicas that holds now. If fixed is nil, the setting stays.
func (s *Service) setReplicas(ctx context.Context, t *term, id dc.RequestID, v *view, fixed *uint32) (uint32, error) {
	op := &command.MetaSetReplicas{Fixed: fixed, Automatic: uint32(v.automaticReplicas())}
	res, err := t.do(ctx, id, &command.MetaCommand{Op: &command.MetaCommand_SetReplicas{SetReplicas: op}})
	if err != nil {
		return 0, err
	}
	s.cfg.Log.Info("number of replicas set", "replicas", res.Group.Want)
	t.wake()
	return res.Group.Want, nil
}

// automaticReplicas counts nodes that are down too, since a failure is no reason to give up replicas.
func (v *view) automaticReplicas() int {
	if n := v.fullMembers(); n >= largeFrom || n >= largeUntil && v.replicas == largeReplicas {
		return largeReplicas
	}
	return replicasWanted
}

func (v *view) fullMembers() (count int) {
	for _, n := range v.nodes {
		count += btoi(n.member())
	}
	return count
}
