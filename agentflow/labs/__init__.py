"""Course material and demos: textbook algorithms, exercises, Raft scenarios, a fuzzer and a sample workload."""
