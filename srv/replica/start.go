package replica

// StartFailed reports that an attempt of Kind.Lead to start its term has failed. A replica whose attempts keep failing
// hands its leadership to another, if it can. Lead should go on trying until its context ends.
func StartFailed(r Replica, err error) {
	if s, ok := r.(interface{ StartFailed(error) }); ok {
		s.StartFailed(err)
	}
}
