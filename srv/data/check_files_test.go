package data_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/data/maintain"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// namedFiles is the stream of a check. It keeps the findings about files.
type namedFiles struct {
	grpc.ServerStream
	ctx   context.Context
	lines []string
}

func (s *namedFiles) Context() context.Context { return s.ctx }

func (s *namedFiles) Send(r *dcpb.AdminDataCheckReply) error {
	for _, f := range r.Findings {
		if f.What == "file" {
			s.lines = append(s.lines, f.Where+": "+f.Text)
		}
	}
	return nil
}

func TestACheckNamesTheFilesThatCannotBeRead(t *testing.T) {
	spread(t, func(x tree) {
		check := func(read bool, want ...string) {
			x.t.Helper()
			out, admin := &namedFiles{ctx: x.ctx()}, maintain.NewAdmin(&maintain.Node{ID: 1, Files: x.c.Client(1)})
			x.must(admin.DataCheck(&dcpb.AdminDataCheckRequest{Read: read}, out))
			if slices.Sort(out.lines); !slices.Equal(out.lines, want) {
				x.t.Errorf("the check names %q, want %q", out.lines, want)
			}
		}
		x.run("create 1/d/two", "create 2/not\xffutf8")
		write(x.t, x.c, 1, x.ino("0/f"), 0, noise(0, 500))
		for i, name := range []string{"1/d/two", "1/d/two", "2/not\xffutf8"} {
			content := noise(uint64(i+1), 1000)
			write(x.t, x.c, 1, x.ino(name), int64(i)*5000, content)
			time.Sleep(time.Second) // until all nodes have their copies
			for _, n := range x.c.Nodes() {
				flip(x.t, x.c, n, content)
			}
		}
		check(false)
		check(true, `"/dc/data/2/not\xffutf8": 1000 bytes are in lost blocks`,
			"/dc/data/1/d/two: 2000 bytes are in lost blocks")
		x.run("unlink 1/d/two", "unlink 2/not\xffutf8")
		time.Sleep(file.OpenGrace + time.Second) // until their blocks are forgotten
		check(true)

		for _, n := range x.c.Nodes() {
			x.c.Say(n, data.Member{})
		}
		time.Sleep(time.Second)
		check(false, "/dc/data/0/f: 500 bytes are in blocks whose nodes have not answered")
	}, datatest.Care(-1))
}
