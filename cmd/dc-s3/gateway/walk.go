package gateway

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/versity/versitygw/s3response"
	"golang.org/x/sys/unix"
)

// A page is a part of a listing, in the order of the keys' bytes.
type page struct {
	prefix, delimiter string
	last              string // the last key or common prefix that has been listed
	limit             int
	listing           string // the same for all pages of one listing, if that is known
	owners            bool

	objects   []s3response.Object
	prefixes  []types.CommonPrefix
	truncated bool

	r        *request
	began    time.Time
	progress *progress // from the first entry on
}

func (p *page) count() int { return len(p.objects) + len(p.prefixes) }

// fill starts at the deepest directory that the prefix names, so the user need not be able to list those above it.
func (p *page) fill(r *request) error {
	if err := r.checkGranted(p.prefix); err != nil {
		return err
	}
	p.r, p.began = r, time.Now()
	path := p.prefix[:strings.LastIndexByte(p.prefix, '/')+1]
	if _, _, err := splitKey(path); path != "" && err != nil || p.limit == 0 {
		return nil
	}
	err := p.walk(r.bucket, path, path)
	if err != nil && p.progress != nil && p.progress.end() { // the status has been sent, so the next page must fail
		p.truncated, err = true, nil
	}
	return err
}

// walk lists a directory, whose key is path. One that the user may not read fails the listing: a client that
// synchronizes would take its objects for deleted.
func (p *page) walk(parent file, name, path string) error {
	dir, err := parent.open(name, unix.O_DIRECTORY)
	if absent(err) {
		return nil
	} else if err != nil {
		return err
	}
	defer dir.Close()
	if path != "" {
		if err := p.add(parent, name, path); err != nil {
			return err
		}
	}
	names, err := p.r.store.listings.names(dir, p.listing)
	if err != nil && !absent(err) {
		return err
	}
	if rest, ok := strings.CutPrefix(max(p.last, p.prefix), path); ok {
		first, _, _ := strings.Cut(rest, "/")
		at, _ := slices.BinarySearch(names, first)
		names = names[at:]
	}
	for _, name := range names {
		key := path + name
		if p.truncated || key > p.prefix && !strings.HasPrefix(key, p.prefix) {
			break
		}
		if _, common := rollUp(key, p.prefix, p.delimiter); common || !strings.HasSuffix(key, "/") {
			err = p.add(dir, name, key)
		} else if len(key) <= maxKeyBytes && (key > p.last || strings.HasPrefix(p.last, key)) {
			err = p.walk(dir, name, key)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// rollUp gives the common prefix under which a key is listed, or else the key.
func rollUp(key, prefix, delimiter string) (_ string, common bool) {
	if rest, ok := strings.CutPrefix(key, prefix); ok && delimiter != "" {
		if at := strings.Index(rest, delimiter); at >= 0 {
			return key[:len(prefix)+at+len(delimiter)], true
		}
	}
	return key, false
}

func (p *page) add(dir file, name, key string) (err error) {
	key, common := rollUp(key, p.prefix, p.delimiter)
	if key <= p.last || !strings.HasPrefix(key, p.prefix) || len(key) > maxKeyBytes {
		return nil
	}
	if common && strings.HasSuffix(name, "/") {
		if hidden, err := onlyUnfinished(dir, name, maxKeyBytes); hidden || err != nil {
			return err
		}
	}
	full := p.count() == p.limit || p.count() > 0 && time.Since(p.began) > pageTimeout
	var described s3response.Object
	if !common && (!full || strings.HasSuffix(key, "/")) {
		if described, err = p.describe(dir, name); errors.Is(err, errNoSuchKey) || absent(err) {
			return nil
		} else if errors.Is(err, errHashing) && p.count() > 0 { // the next page waits again
			full = true
		} else if err != nil {
			return err
		}
	}
	if p.truncated = full; full {
		return nil
	}
	if p.last = key; common {
		p.prefixes = append(p.prefixes, types.CommonPrefix{Prefix: p.r.encode(key)})
	} else {
		described.Key = p.r.encode(key)
		p.objects = append(p.objects, described)
	}
	if p.progress == nil {
		p.progress = p.r.reportProgress(p.began)
	}
	return nil
}

// onlyUnfinished tells whether a directory exists only for unfinished objects, or is gone. It stops at the first entry
// that shows otherwise, and at paths of more than roomBytes.
func onlyUnfinished(parent file, name string, roomBytes int) (bool, error) {
	dir, err := parent.open(name, unix.O_DIRECTORY)
	if absent(err) || errors.Is(err, fs.ErrPermission) {
		return absent(err), nil
	} else if err != nil {
		return false, err
	}
	defer dir.Close()
	for empty := true; ; empty = false {
		switch entries, err := dir.ReadDir(1); {
		case err == io.EOF && empty, absent(err), errors.Is(err, fs.ErrPermission):
			return absent(err), nil
		case err == io.EOF:
			marker, err := dir.xattr(recordXattr)
			if absent(err) {
				return true, nil
			}
			return marker == nil, err
		case err != nil:
			return false, err
		case strings.HasPrefix(entries[0].Name(), hiddenPrefix):
		case !entries[0].IsDir() || roomBytes < len(name):
			return false, nil
		default:
			if hidden, err := onlyUnfinished(dir, entries[0].Name()+"/", roomBytes-len(name)); !hidden || err != nil {
				return false, err
			}
		}
	}
}

func (p *page) describe(dir file, name string) (out s3response.Object, _ error) {
	o, err := p.r.openObject(dir, name)
	if err == nil {
		o.Close()
	} else if errors.Is(err, fs.ErrPermission) { // the MD5 would tell something of the content
		o = new(object)
		o.st, err = dir.stat(name)
		o.ETag = opaqueETag(o.st, fmt.Sprint(o.st.Size, o.st.Mtim))
	}
	if err != nil {
		return out, err
	}
	out.ETag, out.Size, out.LastModified = &o.ETag, &o.st.Size, new(o.modified())
	out.StorageClass, out.ChecksumType = types.ObjectStorageClassStandard, o.Checksum.Type
	if o.Checksum.Algorithm != "" {
		out.ChecksumAlgorithm = []types.ChecksumAlgorithm{o.Checksum.Algorithm}
	}
	if owner := p.r.owner(o.st.Uid); p.owners && !p.r.isPublic {
		out.Owner = &types.Owner{ID: &owner.ID, DisplayName: &owner.DisplayName}
	}
	return out, nil
}

// sortedNames reads the entries that can be objects or hold some. A directory has a slash after its name, which gives
// it the place of its keys: "a-b" comes before "a/", and that before "a0".
func sortedNames(dir file) (names []string, _ error) {
	for {
		entries, err := dir.ReadDir(1024)
		for _, e := range entries {
			switch {
			case !validName(e.Name()):
			case e.IsDir():
				names = append(names, e.Name()+"/")
			case e.Type().IsRegular():
				names = append(names, e.Name())
			}
		}
		if err == io.EOF {
			slices.Sort(names)
			return names, nil
		} else if err != nil {
			return nil, err
		}
	}
}

const (
	cachedDirectories = 4
	cachedFromNames   = 2000
	cachedFor         = 5 * time.Minute
)

// A listingCache keeps the names of large directories, which each page would otherwise read and sort again.
type listingCache struct {
	mu      sync.Mutex
	entries [cachedDirectories]cachedNames
	next    int
}

type cachedNames struct {
	ino     uint64
	ctime   unix.Timespec
	listing string
	read    time.Time
	names   []string
}

// names is sortedNames. It answers from memory if the directory is unchanged, or was read during this listing.
func (c *listingCache) names(dir file, listing string) ([]string, error) {
	st, err := dir.stat("")
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	entries := c.entries
	c.mu.Unlock()
	for _, e := range entries {
		// A change within the same tick of the clock could have left the ctime as it was.
		unchanged := e.ctime == st.Ctim && e.read.Sub(time.Unix(e.ctime.Unix())) > time.Second
		if e.ino == st.Ino && time.Since(e.read) < cachedFor && (unchanged || listing != "" && e.listing == listing) {
			return e.names, nil
		}
	}
	fresh := cachedNames{ino: st.Ino, ctime: st.Ctim, listing: listing, read: time.Now()}
	if fresh.names, err = sortedNames(dir); len(fresh.names) >= cachedFromNames {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.entries[c.next], c.next = fresh, (c.next+1)%cachedDirectories
	}
	return fresh.names, err
}
