"""An ECS of this machine: the stacks of `ecs/*.yaml` with real processes, for trying what an ordinary week on AWS does.

| file | what |
|---|---|
| `__main__` | `just ecs-local`: up, down, status, faults |
| `where` | where it is, for whoever wants to use it |
| `launch` | runs the deploy tool against it |
| `existing` | a VPC and a database that exist before gcache |
| `server` | the process that all of it runs in |
| `account` | AWS but ECS and RDS: an emulator, which hands stacks over to us |
| `supplements` | the answers that the emulator lacks |
| `api` | ECS's API |
| `scheduler` | what a service does next: pure |
| `service`, `task`, `container` | from the wish for three nodes down to a process in its namespaces |
| `images` | their files |
| `network`, `names` | a namespace for each task; names |
| `agent` | what a task can ask: metadata, credentials, protection, faults |
| `certificates` | CAs and server certificates |
| `balancer`, `balancer_node` | HAProxy as the ALB, outside the zones and in each |
| `nlb` | HAProxy as the NLB, in each zone |
| `health` | the ALB's target health rules: pure |
| `database` | PostgreSQL as RDS |
| `scaling`, `series` | autoscaling, and the metrics of CloudWatch |
"""
