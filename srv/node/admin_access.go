package node

import (
	"context"
	"os"

	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// A socketCall says how a method of the admin socket is treated. With the zero value it is for administrators, works
// only on a full member, and is audited.
type socketCall struct {
	public   bool // every local user may call it, without a login
	onWorker bool
	inOutage bool // see [Node.examinesOutage]
	quiet    bool // it changes nothing, or continues a call that was audited
}

var socketCalls = map[string]socketCall{
	dcpb.Admin_Status_FullMethodName:     {public: true},
	dcpb.Admin_DataStatus_FullMethodName: {public: true},
	dcpb.Authority_Status_FullMethodName: {public: true},
	dcpb.Admin_DataGroups_FullMethodName: {quiet: true},
	dcpb.Admin_Tokens_FullMethodName:     {quiet: true},
	dcpb.Disks_List_FullMethodName:       {quiet: true},
	dcpb.Usage_Report_FullMethodName:     {quiet: true},
	dcpb.Upgrade_Describe_FullMethodName: {onWorker: true, quiet: true},
	dcpb.Upgrade_Restart_FullMethodName:  {onWorker: true},

	// These belong to trees, whose packages the node does not import.
	"/dc.doctor.v1.Doctor/ExamineAll": {onWorker: true, inOutage: true, quiet: true},
	"/dc.doctor.v1.Doctor/Alerts":     {public: true}, // see [Node.healthReader]
	"/dc.cut.v1.Backup/Rows":          {quiet: true},
	"/dc.cut.v1.Backup/Blocks":        {quiet: true},
	"/dc.cut.v1.Backup/ReadBlock":     {quiet: true},
	"/dc.cut.v1.Backup/Writers":       {quiet: true},
	"/dc.cut.v1.Backup/WritePacks":    {quiet: true},
	"/dc.cut.v1.Backup/Last":          {quiet: true},
	"/dc.cut.v1.Schedules/Show":       {quiet: true},
}

// A socketUser is a caller that has been admitted.
type socketUser struct {
	dc.Principal
	// revocable says that it has its right from /dc/auth, and not as root or as the daemon's user in mode open.
	revocable bool
}

type socketUserKey struct{}

// admitToSocket is the one place that says who may do what through the admin socket. Its handlers act as the daemon.
// req is for the audit of a refusal, and nil for a stream.
func (n *Node) admitToSocket(ctx context.Context, method string, req proto.Message) (socketUser, error) {
	caller, known := socketPeer(ctx)
	call, byUID := socketCalls[method], mayAdminister(ctx, method)
	if !known || call.public {
		return socketUser{}, byUID
	}
	if n.isWorker() && !call.onWorker {
		return socketUser{}, dc.Errorf(dc.Denied, "", "", "node %s is a worker; run this on a full member", n.id.Name)
	}
	who := n.auth.Identify(dc.Principal{UID: caller.uid, PID: caller.pid, Node: n.id.Node})
	rules := n.auth.Rules()
	open := !rules.Enforce()
	// In mode open the policy knows root as an administrator, but not an ordinary user who runs the daemon, nor the
	// root of a worker, who may restart and examine it.
	ownsNode := open && byUID == nil && (who.Via.Anonymous || caller.uid != 0 && !who.Via.Narrowed)
	// The login need not be confirmed, so that an outage of the meta group can be examined and repaired.
	d := rules.Decide(who, dc.VerbAdmin, "", false)
	if !d.Allow && !ownsNode {
		if task, ok := n.trees.admitTask(caller, method); ok {
			who, d.Allow = task, true
		} else if call.inOutage {
			d.Allow = n.examinesOutage(ctx)
		}
	}
	if !d.Allow && !ownsNode {
		n.trees.audit(dc.AuditEvent{Who: who, Act: "socket", Path: n.describeCall(method, req), Result: d.Why})
		if open && byUID != nil {
			return socketUser{}, byUID
		}
		return socketUser{}, dc.Errorf(dc.Denied, "", "", "%s", d.Why)
	}
	return socketUser{who, d.Allow && (who.UID != 0 || who.Via != nil && !who.Via.Believed)}, nil
}

// mayAdminister goes by the caller's local uid alone: root and the daemon's user may do everything, others may look.
func mayAdminister(ctx context.Context, method string) error {
	who, known := socketPeer(ctx)
	if !known {
		return dc.Errorf(dc.Denied, "admit", method, "the caller is unknown")
	}
	if socketCalls[method].public || who.uid == 0 || int(who.uid) == os.Geteuid() {
		return nil
	}
	return dc.Errorf(dc.Denied, "", "", "only root and the daemon's user (uid %d) may do this, not uid %d",
		os.Geteuid(), who.uid)
}

func socketPeer(ctx context.Context) (ucred, bool) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return ucred{}, false
	}
	who, ok := p.AuthInfo.(ucred)
	return who, ok
}
