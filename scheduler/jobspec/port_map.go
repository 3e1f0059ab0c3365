package jobspec

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
)

func (s *Spec) portMap() value {
	set := func(item string) error {
		from, to, _ := strings.Cut(item, "=")
		dialled, fromErr := parseInt(from, 1, math.MaxUint16)
		listening, toErr := parseInt(to, 1, math.MaxUint16)
		if err := cmp.Or(fromErr, toErr); err != nil {
			return err
		}
		if s.PortMap[dialled] != 0 {
			return fmt.Errorf("%d is given twice", dialled)
		}
		if s.PortMap == nil {
			s.PortMap = map[int]int{}
		}
		s.PortMap[dialled] = listening
		return nil
	}
	return value{mapForm, set, func() (all []string) {
		for _, dialled := range slices.Sorted(maps.Keys(s.PortMap)) {
			all = append(all, fmt.Sprintf("%d=%d", dialled, s.PortMap[dialled]))
		}
		return all
	}}
}
