package data

import (
	"cmp"
	"context"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/storage/machine/data"
)

// The rights of a call through a descriptor.
const (
	reading = file.AsOpen | file.MayRead
	writing = file.AsOpen | file.MayWrite
)

// Guard returns the rows of the services Data and Block. The methods that it leaves out are closed to workers.
func (s *Service) Guard() guard.Table {
	user := func(check func(context.Context, *guard.Call) error) guard.Row {
		return guard.Row{Class: guard.User, Check: check}
	}
	busy := func(check func(context.Context, *guard.Call) error) guard.Row {
		return guard.Row{Class: guard.Busy, Check: check}
	}
	return guard.Table{
		dcpb.Data_Lookup_FullMethodName:      user(guard.For(s.checkLookup)),
		dcpb.Data_List_FullMethodName:        user(s.onInode(file.MayRead)),
		dcpb.Data_Open_FullMethodName:        user(guard.For(s.checkOpen)),
		dcpb.Data_Content_FullMethodName:     user(ofWorkers(s.onInode(reading))),
		dcpb.Data_Written_FullMethodName:     user(ofWorkers(s.onInode(reading))),
		dcpb.Data_Readlink_FullMethodName:    user(s.onInode(file.AnyMode | file.MayRead)),
		dcpb.Data_GetXattr_FullMethodName:    user(guard.For(s.checkGetXattr)),
		dcpb.Data_ListXattr_FullMethodName:   user(s.onInode(file.AnyMode | file.MayRead)),
		dcpb.Data_Path_FullMethodName:        user(s.onInode(file.AnyMode | file.MayRead)),
		dcpb.Data_Tally_FullMethodName:       user(guard.For(s.checkTally)),
		dcpb.Data_Quota_FullMethodName:       user(ofWorkers(guard.For(s.checkQuota))),
		dcpb.Data_Changes_FullMethodName:     user(s.onInode(file.MayRead)),
		dcpb.Data_Make_FullMethodName:        user(s.onName(false)),
		dcpb.Data_Unlink_FullMethodName:      user(s.onName(false)),
		dcpb.Data_RemoveTree_FullMethodName:  user(s.onName(true)),
		dcpb.Data_Link_FullMethodName:        user(guard.For(s.checkLink)),
		dcpb.Data_Rename_FullMethodName:      user(guard.For(s.checkRename)),
		dcpb.Data_SetAttr_FullMethodName:     user(s.onInode(writing)),
		dcpb.Data_SetXattr_FullMethodName:    user(s.onInode(writing)),
		dcpb.Data_RemoveXattr_FullMethodName: user(s.onInode(writing)),
		dcpb.Data_Configure_FullMethodName:   user(guard.For(s.checkConfigure)),
		dcpb.Data_Commit_FullMethodName:      user(guard.For(s.checkCommit)),
		dcpb.Data_Append_FullMethodName:      user(guard.For(s.checkAppend)),
		dcpb.Data_Clone_FullMethodName:       user(guard.For(s.checkClone)),
		dcpb.Data_CloneTree_FullMethodName:   user(guard.For(s.checkCloneTree)),
		dcpb.Data_Claim_FullMethodName:       user(ofWorkers(guard.For(s.checkClaim))),
		dcpb.Data_Permit_FullMethodName:      user(nil),
		dcpb.Data_Locks_FullMethodName:       user(nil),
		dcpb.Data_AwaitLock_FullMethodName:   user(nil),

		dcpb.Data_TakeSnapshot_FullMethodName: user(guard.For(s.checkSnapshot)),
		dcpb.Data_DropSnapshot_FullMethodName: user(guard.For(s.checkSnapshot)),
		dcpb.Data_Snapshots_FullMethodName:    user(guard.For(s.checkSnapshots)),
		dcpb.Data_ReadSnapshot_FullMethodName: user(guard.For(s.checkReadSnapshot)),

		// The handlers judge these, since they may grant a part of a request.
		dcpb.Data_Delegate_FullMethodName:       user(nil),
		dcpb.Data_WriteBack_FullMethodName:      user(nil),
		dcpb.Data_KeepDelegation_FullMethodName: {Class: guard.Node},
		dcpb.Data_EndDelegation_FullMethodName:  {Class: guard.Node},

		dcpb.Data_Stat_FullMethodName:   busy(nil),
		dcpb.Data_Space_FullMethodName:  busy(nil),
		dcpb.Data_Locate_FullMethodName: busy(nil),

		// A session of locks belongs to the node that began it. Those of opens and leases are random, and never shown.
		dcpb.Data_Lock_FullMethodName:        {Class: guard.Node, Check: ofWorkers(guard.For(s.checkLock))},
		dcpb.Data_KeepLocks_FullMethodName:   {Class: guard.Node, Check: ofWorkers(guard.For(s.checkKeepLocks))},
		dcpb.Data_AwaitRecall_FullMethodName: {Class: guard.Node},
		dcpb.Data_Leases_FullMethodName:      {Class: guard.Node},
		dcpb.Data_Report_FullMethodName:      {Class: guard.Node},

		dcpb.Block_Read_FullMethodName:      user(ofWorkers(guard.For(s.checkBlockRead))),
		dcpb.Block_ReadLarge_FullMethodName: user(ofWorkers(guard.For(s.checkBlockRead))),
		dcpb.Block_Put_FullMethodName:       busy(ofWorkers(guard.For(s.checkBlockPut))),
		dcpb.Block_PutSmall_FullMethodName:  busy(ofWorkers(guard.For(s.checkBlockPut))),
		dcpb.Block_Delete_FullMethodName:    busy(ofWorkers(guard.For(s.checkBlockDelete))),
		dcpb.Block_Sync_FullMethodName:      busy(nil),
		dcpb.Block_Have_FullMethodName:      busy(nil),
		dcpb.Block_Space_FullMethodName:     busy(nil),
	}
}

// ofWorkers skips a check for members, whose mounts have made it when the file was opened.
func ofWorkers(check func(context.Context, *guard.Call) error) func(context.Context, *guard.Call) error {
	return func(ctx context.Context, c *guard.Call) error {
		if !c.Worker {
			return nil
		}
		return check(ctx, c)
	}
}

// allow checks one use of an inode, in whichever group that is. It must not return dc.WrongEpoch: the caller would
// repeat a change under a new request id, although an earlier attempt may have been applied.
func (s *Service) allow(ctx context.Context, c *guard.Call, a file.Access) error {
	if s.unrestricted(c.Who) {
		return nil
	}
	_, err := s.permit(ctx, c.Group, c.Who, a)
	if dc.KindOf(err) == dc.WrongEpoch {
		err = s.askLeader(ctx, c, a)
	}
	if a.Name != "" && dc.KindOf(err) == dc.Stale {
		return dc.Errorf(dc.NotFound, "", a.Ino.String(), "the directory has been removed")
	}
	return err
}

// askLeader passes the caller on to the leader of the inode's group.
func (s *Service) askLeader(ctx context.Context, c *guard.Call, a file.Access) error {
	who := c.Who
	who.Node = 0
	_, err := s.cfg.Access.Leaders.Permit(dc.WithPrincipal(ctx, who), a)
	return err
}

func useOf(ino uint64, want file.Rights) file.Access {
	return file.Access{Ino: file.Ino(ino), Want: want}
}

func useOfName(dir uint64, name []byte, want file.Rights, subtree bool) file.Access {
	return file.Access{Ino: file.Ino(dir), Name: cmp.Or(string(name), "."), Want: want, Subtree: subtree}
}

// onInode is the check of a request about one inode.
func (s *Service) onInode(want file.Rights) func(context.Context, *guard.Call) error {
	return func(ctx context.Context, c *guard.Call) error {
		return s.allow(ctx, c, useOf(c.Request.(interface{ GetIno() uint64 }).GetIno(), want))
	}
}

type nameRequest interface {
	GetParent() uint64
	GetName() []byte
}

// onName is the check of a request that makes or removes a name. The state machine checks the directory's mode.
func (s *Service) onName(subtree bool) func(context.Context, *guard.Call) error {
	return func(ctx context.Context, c *guard.Call) error {
		q := c.Request.(nameRequest)
		return s.allow(ctx, c, useOfName(q.GetParent(), q.GetName(), file.MayWrite, subtree))
	}
}

func (s *Service) checkLookup(ctx context.Context, c *guard.Call, q *dcpb.DataLookupRequest) error {
	if !c.Modes { // the policy does not hide attributes
		return nil
	}
	return s.allow(ctx, c, useOfName(q.Parent, nil, 0, false))
}

func (s *Service) checkOpen(ctx context.Context, c *guard.Call, q *dcpb.DataOpenRequest) error {
	want := file.AsOpen | file.Rights(q.Access)&(file.MayRead|file.MayWrite|file.MayExec)
	if c.Worker { // the answer has the file's content, and would have that of its neighbors
		want, q.Ahead = want|file.MayRead, false
	}
	return s.allow(ctx, c, useOf(q.Ino, want))
}

func (s *Service) checkGetXattr(ctx context.Context, c *guard.Call, q *dcpb.DataXattrRequest) error {
	return s.allow(ctx, c, useOf(q.Ino, xattrRights(string(q.Name))))
}

func xattrRights(name string) file.Rights {
	// The kernel needs these to check permissions, also on its way through a directory that may not be listed.
	if strings.HasPrefix(name, "system.posix_acl_") || name == "security.capability" {
		return file.AnyMode
	}
	return file.AnyMode | file.MayRead
}

// checkTally checks the directories that the stops were found in. The scan checks modes from there on down.
func (s *Service) checkTally(ctx context.Context, c *guard.Call, q *dcpb.DataTallyRequest) error {
	checked := map[uint64]bool{}
	for _, stop := range q.Stops[:min(len(q.Stops), file.TallyPage)] {
		dir := cmp.Or(stop.In, stop.Ino)
		if stop.Leaf || checked[dir] { // of a leaf it tells no more than Stat does
			continue
		}
		checked[dir] = true
		err := s.allow(ctx, c, useOfName(dir, nil, file.MayRead, true))
		if err != nil && dc.KindOf(err) != dc.NotFound { // the scan passes over what has been removed
			return err
		}
	}
	return nil
}

// checkQuota requires what a lookup in the directory does. Whoever writes below it needs the usage, and may have no
// right to list it.
func (s *Service) checkQuota(ctx context.Context, c *guard.Call, q *dcpb.DataStatRequest) error {
	err := s.checkLookup(ctx, c, &dcpb.DataLookupRequest{Parent: q.Ino})
	if dc.KindOf(err) == dc.NotFound { // an open file can outlive the directory of its quota
		return nil
	}
	return err
}

// checkLink keeps a file from getting a name under which its caller could do more with it than before.
func (s *Service) checkLink(ctx context.Context, c *guard.Call, q *dcpb.DataLinkRequest) error {
	err := s.allow(ctx, c, useOf(q.Ino, reading|writing))
	if dc.KindOf(err) == dc.Stale {
		return dc.Errorf(dc.NotFound, "link", file.Ino(q.Ino).String(), "the file has been removed")
	} else if err != nil {
		return err
	}
	return s.allow(ctx, c, useOfName(q.Parent, q.Name, file.MayWrite, false))
}

func (s *Service) checkRename(ctx context.Context, c *guard.Call, q *dcpb.DataRenameRequest) error {
	if err := s.allow(ctx, c, useOfName(q.Parent, q.Name, file.MayRead|file.MayWrite, true)); err != nil {
		return err
	}
	want := file.MayWrite
	if q.Flags&data.RenameExchange != 0 {
		want |= file.MayRead
	}
	return s.allow(ctx, c, useOfName(q.NewParent, q.NewName, want, true))
}

func (s *Service) checkClone(ctx context.Context, c *guard.Call, q *dcpb.DataCloneRequest) error {
	if err := s.allow(ctx, c, useOf(q.From, reading)); err != nil {
		return err
	}
	return s.allow(ctx, c, useOf(q.To, writing))
}

func (s *Service) checkClaim(ctx context.Context, c *guard.Call, q *dcpb.DataClaimRequest) error {
	if file.Claim(q.Modes)&(file.ClaimWrite|file.ClaimBuffer|file.ClaimStores) != 0 {
		return s.allow(ctx, c, useOf(q.Ino, writing))
	}
	return s.allow(ctx, c, useOf(q.Ino, reading))
}

// checkLock lets a worker's daemon release locks and restate those that it has, since their users may be gone. The
// handler keeps it to the files that its session has.
func (s *Service) checkLock(ctx context.Context, c *guard.Call, q *dcpb.DataLockRequest) error {
	switch q.Op {
	case dcpb.DataLockOp_DATA_LOCK_OP_UNLOCK, dcpb.DataLockOp_DATA_LOCK_OP_CANCEL, dcpb.DataLockOp_DATA_LOCK_OP_STATE:
		return nil
	}
	if c.Who.Daemon() {
		return dc.Errorf(dc.Denied, "lock", "", "a worker can lock a file only for a user who is logged in, or a job")
	}
	err := s.allow(ctx, c, useOf(q.Lock.GetIno(), reading))
	if dc.KindOf(err) == dc.Stale { // on which the client would repeat the request for ever
		return dc.Errorf(dc.Denied, "lock", "", "%v", err)
	}
	return err
}
