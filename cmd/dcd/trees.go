package main

import (
	"cmp"
	"math"
	"strconv"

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
	f.BoolVar(&s.NestedContainers, "nested-containers", false,
		"let tasks make user namespaces, as Apptainer does; it exposes more of the kernel")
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
