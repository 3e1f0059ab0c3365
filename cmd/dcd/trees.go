package main

import (
	"cmp"
	"fmt"
	"math"
	"path/filepath"
	"strconv"
	"strings"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/units"
	"missingos/srv/tree/builtin"
)

// treeFlags adds the flags of the trees to those of `dcd run`. The settings are complete once f is parsed.
func treeFlags(f *flags) *builtin.Settings {
	s := &builtin.Settings{}
	metricsFlags(f, &s.Metrics)
	traceFlags(f, &s.Trace)
	webFlags(f, &s.Web)
	deviceFlags(f, s)
	f.StringVar(&s.Syslog, "syslog", "", "host:port at which to receive syslog messages, over UDP and TCP")
	f.StringVar(&s.DNS, "dns", "", "host:port at which to answer DNS for NAME.svc.dc and NODE.node.dc")
	f.StringVar(&s.AddressHook, "address-hook", "", "program to run when this node takes or leaves a floating address")
	f.BoolVar(&s.NestedContainers, "nested-containers", false,
		"let tasks make user namespaces, as Apptainer does; it exposes more of the kernel")
	f.Func("follow-mounts", "the host's later mounts below DIR[,DIR...] reach running tasks; may be repeated",
		func(list string) error { return addFollowed(s, list) })
	f.BoolFunc("long-entries", "let the kernel keep unchanged files of /dc/data for minutes", func(text string) error {
		on, err := strconv.ParseBool(text)
		s.NoLongEntries = !on
		return err
	})
	f.Func("store", "a further disk for blocks, as DIR[,DIR...]; may be repeated", s.Disks.Add)
	f.Func("cache", "disk space for blocks of other nodes; 0: none", func(text string) error {
		size, err := units.ParseSize(text)
		s.CacheBytes = cmp.Or(int64(min(size, math.MaxInt64)), -1)
		return err
	})
	return s
}

func addFollowed(s *builtin.Settings, list string) error {
	for dir := range strings.FieldsFuncSeq(list, func(r rune) bool { return r == ',' }) {
		if dir = filepath.Clean(strings.TrimSpace(dir)); !filepath.IsAbs(dir) {
			return fmt.Errorf("%q is not an absolute path", dir)
		}
		if !shim.CanFollow(dir) {
			return fmt.Errorf("tasks have mounts of their own at %s, and get no later one of the host there", dir)
		}
		s.FollowMounts = strings.TrimPrefix(s.FollowMounts+","+dir, ",")
	}
	return nil
}
