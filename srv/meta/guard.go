package meta

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"unicode"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/storage"
	"missingos/storage/machine/meta"
)

// Bounds of what a worker says about itself. The leader keeps it, and shows it to administrators.
const (
	maxWorkerNotices   = 4
	maxWorkerTextBytes = 512
)

// A Policy judges requests for paths below /dc; the node's cache of /dc/auth is one.
type Policy interface {
	Authorize(p dc.Principal, verb dc.Verb, path string) error
	AuthorizeBelow(p dc.Principal, verb dc.Verb, path string) error
}

// Guard returns the rows of the services Meta and Authority.
func (s *Service) Guard(policy Policy) guard.Table {
	d := descriptorGuard{s, policy}
	return guard.Table{
		dcpb.Authority_Sign_FullMethodName:   {Class: guard.Node, Check: guard.For(checkSign)},
		dcpb.Authority_Status_FullMethodName: {Class: guard.Node},

		dcpb.Meta_Register_FullMethodName:    {Class: guard.Node, Check: guard.For(checkRegister)},
		dcpb.Meta_Heartbeat_FullMethodName:   {Class: guard.Node, Check: guard.For(checkHeartbeat)},
		dcpb.Meta_Watch_FullMethodName:       {Class: guard.Node},
		dcpb.Meta_Status_FullMethodName:      {Class: guard.Node},
		dcpb.Meta_Finalized_FullMethodName:   {Class: guard.Node},
		dcpb.Meta_TopicGroups_FullMethodName: {Class: guard.User},
		dcpb.Meta_KVGroups_FullMethodName:    {Class: guard.User},

		dcpb.Meta_Descriptor_FullMethodName:       {Class: guard.Busy},
		dcpb.Meta_ListDescriptors_FullMethodName:  {Class: guard.Busy, Check: guard.For(d.list)},
		dcpb.Meta_CreateDescriptor_FullMethodName: {Class: guard.User, Check: guard.For(d.create)},
		dcpb.Meta_SetPerm_FullMethodName:          {Class: guard.User, Check: guard.For(d.setPerm)},
		dcpb.Meta_MarkDropping_FullMethodName:     {Class: guard.User, Check: guard.For(d.drop)},
		dcpb.Meta_RemoveDescriptor_FullMethodName: {Class: guard.User, Check: guard.For(d.drop)},

		dcpb.Dropped_Enter_FullMethodName: {Class: guard.Members},
		dcpb.Dropped_List_FullMethodName:  {Class: guard.User, Check: guard.For(d.listTrash)},
		dcpb.Dropped_Leave_FullMethodName: {Class: guard.User, Check: guard.For(d.leaveTrash)},
	}
}

func checkSign(_ context.Context, c *guard.Call, req *dcpb.CertSignRequest) error {
	if c.Worker && dc.NodeID(req.Node) != c.Who.Node {
		return dc.Errorf(dc.Denied, "renew certificate", dc.NodeID(req.Node).String(), "a worker renews only its own")
	}
	return nil
}

// workersSince is the first release that has workers.
var workersSince = dc.Version{0, 12, 0}

// checkRegister keeps of a worker's labels only the amounts of its resources. Jobs trust the others.
func checkRegister(_ context.Context, c *guard.Call, req *dcpb.MetaRegisterRequest) error {
	if !c.Worker {
		return nil
	}
	maps.DeleteFunc(req.SetLabels, func(key, value string) bool {
		return !isResource(key) || len(value) > dc.MaxNameBytes
	})
	for _, text := range []string{req.Address, req.Version} {
		if len(text) > dc.MaxNameBytes || text != printable(text) {
			return dc.Errorf(dc.Invalid, "register", "", "the address or the version is malformed")
		}
	}
	req.Version = dc.RunningVersion(req.Version) // the other part could name an old release, and close format gates
	if dc.RunningVersion(req.Version) != req.Version {
		return dc.Errorf(dc.Invalid, "register", "", "the version is malformed")
	}
	if !dc.KnowsFormat(req.Version, workersSince) {
		return dc.Errorf(dc.Unsupported, "register", "", "a worker must run version %s or later", workersSince)
	}
	return nil
}

func isResource(label string) bool {
	for r := range work.Resources {
		if label == r.String() {
			return true
		}
	}
	return false
}

// checkHeartbeat drops what a worker says about replicas, blocks and other nodes.
func checkHeartbeat(_ context.Context, c *guard.Call, req *dcpb.MetaHeartbeatRequest) error {
	if !c.Worker {
		return nil
	}
	req.Replicas, req.Store, req.Blocks, req.Links = nil, nil, 0, nil
	var notices []string
	for _, notice := range req.Notices[:min(len(req.Notices), maxWorkerNotices)] {
		notices = append(notices, printable(notice))
	}
	if req.Notices = notices; req.Certificate != nil {
		req.Certificate.Failure = printable(req.Certificate.Failure)
	}
	return nil
}

// printable shortens a worker's text, and keeps it from adding lines to a status or controlling a terminal.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, fmt.Sprintf("%.*s", maxWorkerTextBytes, text))
}

// descriptorGuard applies the policy to changes of tables and topics. The handlers check their owners.
type descriptorGuard struct {
	s      *Service
	policy Policy
}

var treeOfKind = map[string]string{"table": "kv/", "topic": "topics/"}

// list judges the clients of foreign protocols. For other callers their mount has judged the listing of the directory.
func (d descriptorGuard) list(_ context.Context, c *guard.Call, req *dcpb.MetaListDescriptorsRequest) error {
	if c.Who.Via == nil || c.Who.Via.Login != dc.PasswordLogin {
		return nil
	}
	return d.policy.Authorize(c.Who, dc.VerbRead, strings.TrimSuffix(treeOfKind[req.Kind], "/"))
}

func (d descriptorGuard) create(_ context.Context, c *guard.Call, req *dcpb.MetaCreateDescriptorRequest) error {
	return d.policy.Authorize(c.Who, dc.VerbWrite, treeOfKind[req.Kind]+req.Name)
}

func (d descriptorGuard) setPerm(ctx context.Context, c *guard.Call, req *dcpb.MetaSetPermRequest) error {
	return d.withPath(ctx, req.Kind, req.Id, func(path string) error {
		return d.policy.Authorize(c.Who, dc.VerbWrite, path)
	})
}

func (d descriptorGuard) drop(ctx context.Context, c *guard.Call, req *dcpb.MetaDropRequest) error {
	return d.withPath(ctx, req.Kind, req.Id, func(path string) error {
		return d.policy.AuthorizeBelow(c.Who, dc.VerbWrite, path)
	})
}

// withPath calls check with the path of a descriptor. One that does not exist is left to the handler.
func (d descriptorGuard) withPath(ctx context.Context, kind string, id uint64, check func(path string) error) error {
	t, err := d.s.leading("find " + kind)
	if err != nil {
		return err
	}
	return t.replica.View(ctx, func(r storage.Reader) error {
		if found, ok := meta.Descriptor(r, kind, id); ok {
			return check(treeOfKind[kind] + found.Name)
		}
		return nil
	})
}
