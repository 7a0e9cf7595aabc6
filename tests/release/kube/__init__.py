"""A Kubernetes cluster on one machine: a real control plane, and substitutes for the kubelet and cluster DNS."""
