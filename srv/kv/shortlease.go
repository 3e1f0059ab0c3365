package kv

import (
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/shortlease"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// A getRequest is a request of Get or Gets.
type getRequest interface {
	GetHeader() *dcpb.Header
	GetTable() uint64
	GetShortLease() *dcpb.ShortLeaseRequest
}

// grantShort adds a short lease to the reply about a row if it can, and with it the value if that is small.
func (s *Service) grantShort(
	reply *dcpb.KVGetReply, r getRequest, viewer *kv.Viewer, key []byte, row *command.KVRow, asked time.Time,
) {
	if r.GetShortLease() == nil || row.Dir || reply.Unfinished || viewer.CheckNow(key, row, dc.MayRead) != nil ||
		s.cfg.Format012.Check() != nil { // a successor that runs 0.11 would not wait for the lease
		return
	}
	leased := shortlease.Key{Table: r.GetTable(), Name: string(key), Expires: row.ExpiresMs != 0}
	reply.ShortLease = s.shortLeases.Grant(dc.GroupID(r.GetHeader().GetGroup()), r.GetShortLease(), leased, asked)
	if reply.ShortLease && len(row.Value) <= dc.SmallValueBytes {
		reply.Value = row.Value
	}
}
