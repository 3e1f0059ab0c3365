package strict

// Existence evaluates the fields "present" and "absent" of a transaction's condition, each nil if it is missing:
// "present":false means absent, and "absent":false means present. Both results are false if both are missing.
func Existence(present, absent *bool) (mustExist, mustNotExist bool, err error) {
	mustExist = present != nil && *present || absent != nil && !*absent
	mustNotExist = absent != nil && *absent || present != nil && !*present
	if mustExist && mustNotExist {
		return false, false, invalid(`"present":%t and "absent":%t contradict each other`, *present, *absent)
	}
	return mustExist, mustNotExist, nil
}
