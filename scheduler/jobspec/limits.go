package jobspec

import (
	"missingos/srv/dc/work"
)

// NoLimit in Spec.Limit lets a task use all that its node has.
const NoLimit = -1

// MemoryLimit returns the MiB that a task may use, or NoLimit.
func (s *Spec) MemoryLimit() int64 {
	if s.Limit[work.Memory] == 0 {
		return s.Need[work.Memory]
	}
	return s.Limit[work.Memory]
}

// ExceedsMemory tells whether a task may use more memory than it has reserved.
func (s *Spec) ExceedsMemory() bool { return s.MemoryLimit() != s.Need[work.Memory] }

func (s *Spec) memoryLimit() value {
	size := amount(&s.Limit, work.Memory, 1)
	set := func(v string) error {
		if v == "none" {
			s.Limit[work.Memory] = NoLimit
			return nil
		}
		return size.set(v)
	}
	return value{amountForm, set, func() []string {
		if s.Limit[work.Memory] == NoLimit {
			return []string{"none"}
		}
		return size.get()
	}}
}

// minMillicores is the kernel's least quota: a millisecond in each period of 100.
const minMillicores = 10

func (p *parser) checkLimits() error {
	s := p.spec
	if limit := s.MemoryLimit(); limit != NoLimit && limit < s.Need[work.Memory] {
		return refuse(p.seen["memory-limit"], "memory-limit is below the %s that memory reserves",
			work.Memory.Format(s.Need[work.Memory]))
	}
	return nil
}
