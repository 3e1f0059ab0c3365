package ctl

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/s3state"
)

type s3PublicOptions struct{ forbid, allow bool }

func s3PublicCommand() *Command {
	return &Command{
		Noun: "s3", Verb: "public", Short: "list the buckets that are open to anonymous reads, or forbid that",
		Long: "A bucket's state is public, forbidden, or suspended while the user who set its policy is disabled or " +
			"no longer its owner. It needs root. See dc-s3(7).\nWith plain tools: cat /dc/data/.dc-s3/public/*",
		Example: "dcctl s3 public\ndcctl s3 public --forbid",
		Flags: func(fs *flag.FlagSet) any {
			o := new(s3PublicOptions)
			fs.BoolVar(&o.forbid, "forbid", false, "end all public access at once, and refuse new bucket policies")
			fs.BoolVar(&o.allow, "allow", false, "undo --forbid; the listed policies hold again")
			return o
		},
		Run: s3Run(0, runS3Public),
	}
}

func runS3Public(_ context.Context, c s3Call) error {
	o := c.opts.(*s3PublicOptions)
	if o.forbid && o.allow {
		return usagef("--forbid and --allow exclude each other")
	}
	if o.forbid || o.allow {
		if err := c.forbidPublic(o.forbid); err != nil {
			return err
		}
	}
	return c.printPublic()
}

func (c s3Call) forbidPublic(forbid bool) error {
	if err := c.prepare(); err != nil {
		return err
	}
	act := "public --allow"
	if forbid {
		act = "public --forbid"
	}
	err := c.state.ForbidPublic(forbid)
	if failed := c.state.Audit(act, "", dc.AuditResult(err)); failed != nil {
		fmt.Fprintf(c.Stderr, "warning: the audit has no line for this: %v\n", failed)
	}
	return err
}

func (c s3Call) printPublic() error {
	all, err := c.state.Publications()
	if err != nil {
		return err
	}
	forbidden, err := c.state.PublicForbidden()
	if err != nil {
		return err
	} else if forbidden {
		fmt.Fprintln(c.Stderr, "Public access is forbidden.")
	}
	t := &table{columns: []string{"bucket", "user", "state", "set", "grants"}}
	for _, p := range all {
		bucket := c.path(s3state.Buckets + "/" + p.Bucket)
		info, err := os.Lstat(bucket)
		if errors.Is(err, fs.ErrNotExist) || err == nil && info.Sys().(*syscall.Stat_t).Ino != p.Inode {
			continue
		} else if err != nil {
			return err
		}
		marked, err := hasPolicyMark(bucket)
		if err != nil {
			return err
		}
		user, err := c.state.User(p.User)
		state := "public"
		switch {
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			return err
		case !marked || user.Disabled || !p.IsOf(user, info.Sys().(*syscall.Stat_t).Uid):
			state = "suspended"
		case forbidden:
			state = "forbidden"
		}
		t.rows = append(t.rows, []string{p.Bucket, p.User, state, p.Set.Format(time.RFC3339), p.Grants})
	}
	return t.print(c.Stdout, c.JSON)
}

func hasPolicyMark(bucket string) (bool, error) {
	for {
		switch _, err := unix.Lgetxattr(bucket, s3state.PolicyXattr, nil); err {
		case nil:
			return true, nil
		case unix.ENODATA, unix.ENOENT:
			return false, nil
		case unix.EINTR:
		default:
			return false, &fs.PathError{Op: "getxattr", Path: bucket, Err: err}
		}
	}
}
