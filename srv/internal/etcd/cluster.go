package etcd

import (
	"context"
	"net/http"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"missingos/srv/dc"
)

// serverVersion is the first of etcd's from which Kubernetes asks watches for their progress. Clients expect nothing
// of 3.6 or later from it.
const (
	serverVersion  = "3.5.13"
	clusterVersion = "3.5.0"
)

type clusterService struct {
	etcdserverpb.UnimplementedClusterServer
	*Server
}

// MemberList gives the members that a client can use. They have no URLs for peers.
func (s clusterService) MemberList(
	ctx context.Context, _ *etcdserverpb.MemberListRequest,
) (*etcdserverpb.MemberListResponse, error) {
	members, err := s.cfg.Members(ctx)
	if err != nil {
		return nil, err
	}
	scheme := "http://"
	if connOf(ctx).secure {
		scheme = "https://"
	}
	response := &etcdserverpb.MemberListResponse{Header: s.header(0)}
	for _, m := range members {
		response.Members = append(response.Members, &etcdserverpb.Member{
			ID: uint64(m.Node), Name: m.Name, ClientURLs: []string{scheme + m.Address},
		})
	}
	return response, nil
}

type maintenanceService struct {
	etcdserverpb.UnimplementedMaintenanceServer
	*Server
}

// Status gives the revision in place of Raft's indexes, and the size of all keys and values.
func (s maintenanceService) Status(
	ctx context.Context, _ *etcdserverpb.StatusRequest,
) (*etcdserverpb.StatusResponse, error) {
	st, err := s.cfg.Keys.Status(ctx)
	if err != nil {
		return nil, err
	}
	header := s.header(st.Revision)
	return &etcdserverpb.StatusResponse{
		Header: header, Version: serverVersion, Leader: uint64(s.cfg.Leader()),
		DbSize: st.Bytes, DbSizeInUse: st.Bytes, DbSizeQuota: dc.MaxKeySpaceBytes,
		RaftTerm: header.RaftTerm, RaftIndex: uint64(st.Revision), RaftAppliedIndex: uint64(st.Revision),
	}, nil
}

// Alarm lists none: a full key space takes writes again as soon as it has room.
func (s maintenanceService) Alarm(
	_ context.Context, r *etcdserverpb.AlarmRequest,
) (*etcdserverpb.AlarmResponse, error) {
	if r.Action != etcdserverpb.AlarmRequest_GET {
		return nil, status.Errorf(codes.Unimplemented, "the action %v of Alarm is not supported", r.Action)
	}
	return &etcdserverpb.AlarmResponse{Header: s.header(0)}, nil
}

// Defragment has nothing to do, since the store frees space by itself.
func (s maintenanceService) Defragment(
	context.Context, *etcdserverpb.DefragmentRequest,
) (*etcdserverpb.DefragmentResponse, error) {
	return &etcdserverpb.DefragmentResponse{Header: s.header(0)}, nil
}

// Snapshot is refused, because nothing could restore a cluster from etcd's file.
func (maintenanceService) Snapshot(*etcdserverpb.SnapshotRequest, etcdserverpb.Maintenance_SnapshotServer) error {
	return status.Error(codes.Unimplemented,
		"Snapshot is not supported; `dcctl backup create` saves the keys and leases with the rest of the cluster")
}

// authService says that etcd's own users and roles are off. Those of /dc/auth apply.
type authService struct {
	etcdserverpb.UnimplementedAuthServer
	*Server
}

func (s authService) AuthStatus(
	context.Context, *etcdserverpb.AuthStatusRequest,
) (*etcdserverpb.AuthStatusResponse, error) {
	return &etcdserverpb.AuthStatusResponse{Header: s.header(0)}, nil
}

func (authService) Authenticate(
	context.Context, *etcdserverpb.AuthenticateRequest,
) (*etcdserverpb.AuthenticateResponse, error) {
	return nil, rpctypes.ErrGRPCAuthNotEnabled
}

func serveVersion(w http.ResponseWriter, _ *http.Request) {
	writeJSON(w, http.StatusOK, map[string]string{"etcdserver": serverVersion, "etcdcluster": clusterVersion})
}

// serveHealth tells anybody, such as a load balancer, whether this node can read the key space.
func (s *Server) serveHealth(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(dc.WithPrincipal(r.Context(), dc.System(s.cfg.Node)), dc.OpTimeout/2)
	defer cancel()
	if _, err := s.cfg.Keys.Status(ctx); err != nil {
		writeJSON(w, http.StatusServiceUnavailable, map[string]string{"health": "false", "reason": dc.KindOf(err).String()})
		return
	}
	writeJSON(w, http.StatusOK, map[string]string{"health": "true", "reason": ""})
}
