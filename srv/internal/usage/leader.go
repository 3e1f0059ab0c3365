package usage

import (
	"context"
	"path"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/machine/data"
	"missingos/storage/machine/kv"
	"missingos/storage/machine/meta"
	"missingos/storage/machine/topic"
)

// Page implements dcpb.UsageSourceServer. The leader keeps nothing between pages.
func (s *Service) Page(ctx context.Context, req *dcpb.UsagePageRequest) (*dcpb.UsagePageReply, error) {
	read := pageReaders[req.Kind]
	if read == nil {
		return nil, dc.Errorf(dc.Invalid, "usage", "", "groups of kind %.40q are not counted", req.Kind)
	}
	return s.view(ctx, req.Header, req.Kind, func(r storage.Reader) *dcpb.UsagePageReply { return read(r, req.After) })
}

func (s *Service) view(
	ctx context.Context, h *dcpb.Header, kind string, read func(storage.Reader) *dcpb.UsagePageReply,
) (page *dcpb.UsagePageReply, _ error) {
	if err := s.admit(h); err != nil {
		return nil, err
	}
	leader, err := s.Env.ReplicasOf(kind).Leading(dc.GroupID(h.GetGroup()))
	if err == nil {
		err = leader.View(ctx, func(r storage.Reader) error { page = read(r); return nil })
	}
	return page, err
}

var pageReaders = map[string]func(r storage.Reader, after uint64) *dcpb.UsagePageReply{
	dc.KindData: readFiles, dc.KindKV: readTables, dc.KindTopic: readTopics,
}

func readFiles(r storage.Reader, after uint64) *dcpb.UsagePageReply {
	byOwner, inodes, last := data.BytesByOwner(r, file.Ino(after), file.TallyPage)
	page := &dcpb.UsagePageReply{Last: uint64(last), Inodes: int64(inodes)}
	for uid, bytes := range byOwner {
		page.Entries = append(page.Entries, &dcpb.UsageEntry{Kind: dcpb.UsageEntry_FILES, Uid: &uid, Amount: bytes})
	}
	return page
}

func readTables(r storage.Reader, after uint64) *dcpb.UsagePageReply {
	page := &dcpb.UsagePageReply{}
	for id, t := range kv.Tables(r, after) {
		if !t.Dropped && !addToPage(page, dcpb.UsageEntry_TABLE, id, t.Bytes) {
			break
		}
	}
	return page
}

func readTopics(r storage.Reader, after uint64) *dcpb.UsagePageReply {
	page := &dcpb.UsagePageReply{}
	for _, id := range topic.Used(r) {
		if id <= after {
			continue
		}
		if _, err := topic.Stored(r, id); err != nil { // it was dropped
			continue
		}
		var bytes uint64
		for _, p := range topic.Partitions(r, id) {
			bytes += p.StoredBytes()
		}
		if !addToPage(page, dcpb.UsageEntry_TOPIC, id, bytes) {
			break
		}
	}
	return page
}

func addToPage(page *dcpb.UsagePageReply, kind dcpb.UsageEntry_Kind, id, bytes uint64) (hasRoom bool) {
	page.Entries = append(page.Entries, &dcpb.UsageEntry{Kind: kind, Id: id, Amount: int64(bytes)})
	if len(page.Entries) == dc.MaxScanPage {
		page.Last = id
	}
	return page.Last == 0
}

// Describe implements dcpb.UsageSourceServer.
func (s *Service) Describe(ctx context.Context, req *dcpb.UsageDescribeRequest) (*dcpb.UsagePageReply, error) {
	return s.view(ctx, req.Header, dc.KindMeta, func(r storage.Reader) *dcpb.UsagePageReply {
		page := &dcpb.UsagePageReply{}
		for _, e := range req.Entries {
			page.Entries = append(page.Entries, describe(r, e))
		}
		return page
	})
}

func describe(r storage.Reader, e *dcpb.UsageEntry) *dcpb.UsageEntry {
	kind, dir := "table", "/dc/kv"
	if e.Kind == dcpb.UsageEntry_TOPIC {
		kind, dir = "topic", "/dc/topics"
	}
	described := &dcpb.UsageEntry{Kind: e.Kind, Amount: e.Amount, Path: []byte(dir)}
	if d, ok := meta.Descriptor(r, kind, e.Id); ok {
		name := d.Name
		if d.Trash.GetEntry() != "" {
			name = ".dc/trash"
		}
		described.Uid, described.Path = new(d.Uid), []byte(path.Join(dir, name))
	}
	return described
}
