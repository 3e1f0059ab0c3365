package cores

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/grpc"

	"missingos/scheduler/driver"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/debug"
	"missingos/srv/debug/cores/corespb"
	"missingos/srv/guard"
	"missingos/srv/tree"
)

const (
	partialSuffix = ".partial"
	errorSuffix   = ".error"
	maxReadBytes  = dc.MiB // as much as the mount asks for
)

var namePattern = regexp.MustCompile(`^(0|[1-9]\d*)(\.(\d+|partial|error))?$`)

// taskOf returns the task that a file belongs to, or dc.NotFound for a name that no file can have.
func taskOf(name string) (uint32, error) {
	index, _, _ := strings.Cut(name, ".")
	task, err := strconv.ParseUint(index, 10, 32)
	if err != nil || !namePattern.MatchString(name) {
		return 0, errNoFile(name)
	}
	return uint32(task), nil
}

func errNoFile(name string) error {
	return dc.Errorf(dc.NotFound, "core", "", "there is no core %q: write \"core TASK\" to ctl to make one", name)
}

// A Server keeps the cores of this node. Its [Server.Run] writes them.
type Server struct {
	corespb.UnimplementedCoresServer
	node  *debug.Node
	disk  func() tree.Disk
	queue chan *dump

	mu    sync.Mutex
	dumps map[*driver.Process]*dump // queued or being written
}

// NewServer marks the cores that an earlier daemon has left unfinished as failed.
func NewServer(node *debug.Node, disk func() tree.Disk) *Server {
	s := &Server{node: node, disk: disk, queue: make(chan *dump, MaxQueued), dumps: map[*driver.Process]*dump{}}
	for _, f := range s.stored("") {
		if base, ok := strings.CutSuffix(f.path, partialSuffix); ok {
			finish(base, errStopped)
		}
	}
	return s
}

// Register adds the service.
func (s *Server) Register(r grpc.ServiceRegistrar) { corespb.RegisterCoresServer(r, s) }

// Guard returns the rows of the service.
func (s *Server) Guard() guard.Table {
	return guard.Table{
		corespb.Cores_Dump_FullMethodName:   {Class: guard.User},
		corespb.Cores_List_FullMethodName:   {Class: guard.User},
		corespb.Cores_Remove_FullMethodName: {Class: guard.User},
		corespb.Cores_Read_FullMethodName:   {Class: guard.User},
	}
}

// List implements corespb.CoresServer.
func (s *Server) List(_ context.Context, r *corespb.FilesRequest) (*corespb.FilesReply, error) {
	reply := &corespb.FilesReply{}
	for _, f := range s.matching(r) {
		if err := s.node.Admit(r.Header, f.attempt, dc.VerbRead, "cores"); err != nil {
			return nil, err
		}
		reply.Files = append(reply.Files, f.File)
	}
	return reply, nil
}

// Remove implements corespb.CoresServer.
func (s *Server) Remove(_ context.Context, r *corespb.FilesRequest) (*corespb.FilesReply, error) {
	reply := &corespb.FilesReply{}
	for _, f := range s.matching(r) {
		if err := s.node.Admit(r.Header, f.attempt, dc.VerbWrite, "cores/"+f.Name); err != nil {
			return nil, err
		}
		if strings.HasSuffix(f.Name, partialSuffix) {
			return nil, dc.Errorf(dc.Busy, "core", f.Name, "the core is still being written")
		}
		if err := os.RemoveAll(f.path); err != nil {
			return nil, dc.Wrap(err, "core", f.Name)
		}
		reply.Files = append(reply.Files, f.File)
	}
	return reply, nil
}

// Read implements corespb.CoresServer.
func (s *Server) Read(_ context.Context, r *corespb.ReadRequest) (*corespb.ReadReply, error) {
	name := r.File.GetName()
	task, err := taskOf(name)
	if err != nil {
		return nil, err
	}
	attempt := &work.Attempt{Job: r.Job, Task: task, Number: r.File.Attempt}
	if err := s.node.Admit(r.Header, attempt, dc.VerbRead, "cores/"+name); err != nil {
		return nil, err
	}
	f, err := os.Open(filepath.Join(s.node.Driver.CoresDir(attempt), name))
	if err != nil && !os.IsNotExist(err) {
		return nil, dc.Wrap(err, "core", name)
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || info.ModTime().UnixNano() != r.File.ModifiedNs {
		return nil, dc.Errorf(dc.Stale, "core", name, "the file was removed or replaced while it was open")
	}
	data := make([]byte, min(r.Limit, maxReadBytes))
	n, err := f.ReadAt(data, r.Offset)
	if err != nil && err != io.EOF {
		return nil, dc.Wrap(err, "core", name)
	}
	return &corespb.ReadReply{Data: data[:n]}, nil
}

type storedFile struct {
	*corespb.File
	attempt *work.Attempt
	path    string
}

func (s *Server) matching(r *corespb.FilesRequest) []storedFile {
	return slices.DeleteFunc(s.stored(fmt.Sprintf("%d.", r.Job)), func(f storedFile) bool {
		return r.Name != "" && f.Name != r.Name || !namePattern.MatchString(f.Name)
	})
}

// stored lists the files of the attempts whose names have a prefix.
func (s *Server) stored(prefix string) (files []storedFile) {
	for _, a := range s.node.Driver.KeptAttempts(prefix) {
		dir := s.node.Driver.CoresDir(a)
		entries, _ := os.ReadDir(dir)
		for _, e := range entries {
			if info, err := e.Info(); err == nil {
				f := &corespb.File{
					Name: e.Name(), Attempt: a.Number, Size: info.Size(), ModifiedNs: info.ModTime().UnixNano(),
				}
				files = append(files, storedFile{f, a, filepath.Join(dir, f.Name)})
			}
		}
	}
	return files
}
