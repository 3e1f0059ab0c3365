package cut

import (
	"context"
	"strings"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/cut/cutpb"
)

// A Record describes a backup that has succeeded.
type Record struct {
	Time        time.Time `json:"time"`        // of its cut
	Destination string    `json:"destination"` // without credentials
	Name        string    `json:"name"`
	Bytes       int64     `json:"bytes"`
	// OwnDisk says that the destination was on a disk of the node that made the backup.
	OwnDisk bool `json:"own_disk,omitzero"`
}

// SetLast tells the nodes that a backup has succeeded. Each keeps the last record that it was given.
func SetLast(ctx context.Context, cc grpc.ClientConnInterface, r Record) error {
	record := &cutpb.Record{ // protobuf sends only valid UTF-8
		TimeMs: r.Time.UnixMilli(), Bytes: r.Bytes, OwnDisk: r.OwnDisk,
		Destination: strings.ToValidUTF8(r.Destination, "\uFFFD"), Name: strings.ToValidUTF8(r.Name, "\uFFFD"),
	}
	_, err := call(ctx, cutpb.NewBackupClient(cc).SetLast, &cutpb.SetLastRequest{Record: record})
	return err
}

// Last returns the latest record that any reachable node has, or nil if there is none. It needs no quorum.
func Last(ctx context.Context, cc grpc.ClientConnInterface) (*Record, error) {
	reply, err := call(ctx, cutpb.NewBackupClient(cc).Last, &cutpb.LastRequest{})
	r := reply.GetRecord()
	if err != nil || r == nil {
		return nil, err
	}
	return recordOf(r), nil
}

// LastIn is [Last] for one destination. The nodes remember only those that were used most recently.
func LastIn(ctx context.Context, cc grpc.ClientConnInterface, destination string) (*Record, error) {
	reply, err := call(ctx, cutpb.NewBackupClient(cc).Last, &cutpb.LastRequest{})
	if err != nil || reply.Record == nil {
		return nil, err
	}
	for _, r := range append([]*cutpb.Record{reply.Record}, reply.Record.Others...) {
		if r.Destination == strings.ToValidUTF8(destination, "\uFFFD") {
			return recordOf(r), nil
		}
	}
	return nil, nil
}

func recordOf(r *cutpb.Record) *Record {
	return &Record{
		Time: time.UnixMilli(r.TimeMs), Destination: r.Destination, Name: r.Name, Bytes: r.Bytes, OwnDisk: r.OwnDisk,
	}
}
