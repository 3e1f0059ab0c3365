package compose

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

// gpusVariable marks a service that has asked for all GPUs. Its job's spec has only their number.
const gpusVariable = "DC_COMPOSE_GPUS"

// setDevices translates GPUs, and the devices that have names in a CDI spec.
func (s *Service) setDevices(r report, c *types.ServiceConfig) {
	for _, d := range c.Devices {
		name := d.Source
		if _, err := strconv.Atoi(d.Target); err == nil { // the short form has split nvidia.com/gpu=0:1
			name, d.Target = name+":"+d.Target, ""
		}
		if d.Target != "" && d.Target != d.Source || cmp.Or(d.Permissions, "rwm") != "rwm" {
			r.refuse("devices", "%s: %s", name, noDevices)
		} else {
			s.addDevice(r, "devices", name)
		}
	}
	count, all := 0, false
	add := func(key string, requests []types.DeviceRequest) {
		for _, request := range requests {
			n := s.addDeviceRequest(r, key, request)
			count, all = count+max(n, 0), all || n < 0
		}
	}
	add("gpus", c.Gpus)
	add("deploy.resources.reservations.devices", orZero(orZero(c.Deploy).Resources.Reservations).Devices)
	named := 0
	for _, name := range s.spec.Devices {
		n := jobspec.GPUsInName(name)
		named, all = named+max(n, 0), all || n == jobspec.AllGPUs && count == 0
	}
	if all {
		s.spec.GPU, s.spec.Env[gpusVariable] = "all", "all"
	} else if count > 0 {
		s.spec.GPU = strconv.Itoa(count + named)
	}
}

// addDeviceRequest returns how many GPUs it asks for without naming them, or a negative number for all.
func (s *Service) addDeviceRequest(r report, key string, request types.DeviceRequest) int {
	kind, known := map[string]string{"": "nvidia.com/gpu=", "nvidia": "nvidia.com/gpu=", "amd": "amd.com/gpu=", "cdi": ""}[request.Driver]
	isGPU := key == "gpus" || request.Driver != "" || slices.Contains(request.Capabilities, "gpu")
	switch {
	case !known:
		r.refuse(key, "the driver %s is not nvidia, amd or cdi", request.Driver)
	case !isGPU:
		r.refuse(key, "capabilities [%s]: %s", strings.Join(request.Capabilities, ", "), noDevices)
	case request.Driver == "cdi" && len(request.IDs) == 0:
		r.refuse(key, "the driver cdi needs device_ids, such as vendor.com/class=name")
	case len(request.IDs) == 0:
		return int(request.Count)
	default:
		for _, id := range request.IDs {
			s.addDevice(r, key, kind+id)
		}
	}
	return 0
}

func (s *Service) addDevice(r report, key, name string) {
	if jobspec.CheckDeviceName(name) != nil {
		r.refuse(key, "%s: %s", name, noDevices)
	} else if !slices.Contains(s.spec.Devices, name) {
		s.spec.Devices = append(s.spec.Devices, name)
	}
}

// KeepGPUs returns a service's spec with the number that all GPUs were when its job was submitted. Otherwise every
// `up` would find that the two differ. old may be nil.
func KeepGPUs(text []byte, old *jobspec.Spec) []byte {
	spec, err := jobspec.Parse(text)
	if err != nil || old == nil || !spec.WantsAllGPUs || old.Need[work.GPU] == 0 ||
		old.Env[gpusVariable] != spec.Env[gpusVariable] || !slices.Equal(old.Devices, spec.Devices) ||
		!slices.Equal(old.Constraints, spec.Constraints) {
		return text
	}
	spec.WantsAllGPUs, spec.Need[work.GPU] = false, old.Need[work.GPU]
	return spec.YAML()
}
