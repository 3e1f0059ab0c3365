package main

import (
	"path/filepath"
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/tree/builtin"
)

func deviceFlags(f *flags, s *builtin.Settings) {
	items := func(list string) []string { return strings.FieldsFunc(list, func(r rune) bool { return r == ',' }) }
	s.CDIDirs = "/etc/cdi,/var/run/cdi"
	var given []string
	f.Func("cdi-dir", "where the CDI specs of devices are, as DIR[,DIR...]; may be repeated", func(list string) error {
		for _, dir := range items(list) {
			dir, err := filepath.Abs(dir)
			if err != nil {
				return err
			}
			given = append(given, dir)
		}
		s.CDIDirs = strings.Join(given, ",")
		return nil
	})
	f.Func("default-device", "a device for all tasks with GPUs and all jobs of sbatch", func(list string) error {
		for _, name := range items(list) {
			if err := jobspec.CheckDeviceName(name); err != nil {
				return err
			}
			s.DefaultDevices = strings.TrimPrefix(s.DefaultDevices+","+name, ",")
		}
		return nil
	})
}
