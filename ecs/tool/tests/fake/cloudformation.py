"""CloudFormation: change sets, the state machine of a stack, and its events."""

import dataclasses

from tool import parameters, stacks

from . import resources
from .errors import AwsError
from .resources import ARN, BUCKET, DATABASE, FILE_SYSTEM, SECRET, SERVICE

UPDATABLE = ["CREATE_COMPLETE", "UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE", "IMPORT_COMPLETE"]
UPDATABLE += ["IMPORT_ROLLBACK_COMPLETE"]

EVENTS_PER_PAGE = 8


@dataclasses.dataclass
class Stack:
    name: str
    serial: int
    status: str = "REVIEW_IN_PROGRESS"
    values: dict = dataclasses.field(default_factory=dict)
    previous: dict = dataclasses.field(default_factory=dict)
    created: dict = dataclasses.field(default_factory=dict)
    events: list = dataclasses.field(default_factory=list)
    # Deployed from the templates of release dddd134.
    is_legacy: bool = False

    @property
    def id(self):
        return f"{ARN.format('cloudformation')}:stack/{self.name}/{self.serial}"

    @property
    def kind(self):
        return self.name.rsplit("-", 1)[1]


class CloudFormation:
    """`faults[kind, status]` is the reason for which such a stack fails in that state, until it is removed."""

    def __init__(self, account):
        self.account, self.stacks, self.change_sets, self.faults = account, [], {}, {}
        # Polls for which operations make no progress.
        self.stalled = 0

    def find(self, name):
        live = (each for each in self.stacks if each.name == name and each.status != "DELETE_COMPLETE")
        return next(live, None) or next((each for each in self.stacks if each.id == name), None)

    def require(self, params):
        if found := self.find(params["StackName"]):
            return found
        raise AwsError("ValidationError", f"Stack with id {params['StackName']} does not exist")

    def statuses(self):
        return {each.kind: each.status for each in self.stacks if each.status != "DELETE_COMPLETE"}

    def record(self, stack, status, logical=None, kind="AWS::CloudFormation::Stack", reason=""):
        event = {"StackId": stack.id, "StackName": stack.name, "EventId": f"{stack.serial}-{len(stack.events)}"}
        event |= {"LogicalResourceId": logical or stack.name, "ResourceType": kind, "Timestamp": self.account.now}
        stack.events.append({**event, "ResourceStatus": status, **({"ResourceStatusReason": reason} if reason else {})})
        if not logical:
            stack.status = status

    def wanted(self, stack, values):
        return resources.resources(stack.kind, values.get("Env"), values, stack.serial, stack.is_legacy)

    def create_change_set(self, params):
        stack, is_new = self.find(params["StackName"]), params["ChangeSetType"] == "CREATE"
        if stack.status not in (["REVIEW_IN_PROGRESS"] if is_new else UPDATABLE) if stack else not is_new:
            raise AwsError("ValidationError", f"Stack is in {stack and stack.status} state and can not be updated.")
        if not stack:
            stack = Stack(params["StackName"], len(self.stacks))
            self.stacks.append(stack)
            self.record(stack, "REVIEW_IN_PROGRESS")
        is_kept = params.get("UsePreviousTemplate", False)
        declared = parameters.of(stack.kind)
        values = {name: declared[name].default for name in (stack.values if is_kept else declared)}
        for each in params["Parameters"]:
            name = each["ParameterKey"]
            assert name in values, f"Parameters: [{name}] do not exist in the template"
            values[name] = stack.values[name] if each.get("UsePreviousValue") else each["ParameterValue"]
            assert values[name] in (declared[name].allowed or [values[name]]), f"{name} has no allowed value"
        assert None not in values.values(), f"parameters must have values: {values}"
        name = f"{ARN.format('cloudformation')}:changeSet/{params['ChangeSetName']}/{stack.kind}"
        self.change_sets[name] = (stack, values, stack.is_legacy and is_kept)
        return {"Id": name, "StackId": stack.id}

    def describe_change_set(self, params):
        stack, values, is_legacy = self.change_sets[params["ChangeSetName"]]
        if (values, is_legacy) == (stack.values, stack.is_legacy) and stack.status in UPDATABLE:
            return {"Status": "FAILED", "StatusReason": "The submitted information didn't contain changes."}
        changes = [
            {"Action": "Modify" if name in stack.created else "Add", "LogicalResourceId": name, "ResourceType": kind}
            for name, (kind, _) in self.wanted(stack, values).items()
        ]
        return {"Status": "CREATE_COMPLETE", "Changes": [{"ResourceChange": each} for each in changes]}

    def delete_change_set(self, params):
        del self.change_sets[params["ChangeSetName"]]

    def execute_change_set(self, params):
        stack, values, stack.is_legacy = self.change_sets.pop(params["ChangeSetName"])
        stack.previous, stack.values = stack.values, values
        self.record(stack, "CREATE_IN_PROGRESS" if stack.status == "REVIEW_IN_PROGRESS" else "UPDATE_IN_PROGRESS")

    def begin(self, params, allowed, status):
        stack = self.require(params)
        if not allowed(stack.status):
            raise AwsError("ValidationError", f"Stack cannot do that while in status {stack.status}")
        self.record(stack, status)

    def rollback_stack(self, params):
        self.begin(params, lambda status: status == "UPDATE_FAILED", "UPDATE_ROLLBACK_IN_PROGRESS")

    def continue_update_rollback(self, params):
        self.begin(params, lambda status: status == "UPDATE_ROLLBACK_FAILED", "UPDATE_ROLLBACK_IN_PROGRESS")

    def delete_stack(self, params):
        startable = ("CREATE_IN_PROGRESS", "REVIEW_IN_PROGRESS")
        self.begin(params, lambda status: "PROGRESS" not in status or status in startable, "DELETE_IN_PROGRESS")

    def describe_stacks(self, params):
        stack = self.require(params)
        outputs = resources.outputs(stack.kind, stack.values, stack.created) if stack.created else {}
        found = {"StackName": stack.name, "StackId": stack.id, "StackStatus": stack.status, "CreationTime": 0}
        found["Parameters"] = [{"ParameterKey": key, "ParameterValue": value} for key, value in stack.values.items()]
        found["Outputs"] = [{"OutputKey": key, "OutputValue": value} for key, value in outputs.items()]
        return {"Stacks": [found]}

    def describe_stack_resources(self, params):
        rest = {"ResourceStatus": "CREATE_COMPLETE", "Timestamp": 0}
        created = self.require(params).created.items()
        found = [{"LogicalResourceId": a, "ResourceType": b, "PhysicalResourceId": c, **rest} for a, (b, c) in created]
        return {"StackResources": found}

    def describe_stack_events(self, params):
        events = self.require(params).events
        end = int(params.get("NextToken", len(events)))
        start = max(0, end - EVENTS_PER_PAGE)
        return {"StackEvents": events[start:end][::-1], **({"NextToken": str(start)} if start else {})}

    def tick(self):
        if self.stalled:
            self.stalled -= 1
            return
        for stack in self.stacks:
            if stack.status.endswith("_IN_PROGRESS") and stack.status != "REVIEW_IN_PROGRESS":
                self.step(stack, stack.status.removesuffix("_IN_PROGRESS"))

    def step(self, stack, phase):
        """Takes a stack from one state to the next."""
        if phase.endswith("_CLEANUP") or phase.startswith("IMPORT"):
            self.record(stack, phase.removesuffix("_CLEANUP").removesuffix("_COMPLETE") + "_COMPLETE")
            return
        if phase == "UPDATE_ROLLBACK":
            stack.values = stack.previous or stack.values
        is_removal = phase in ("ROLLBACK", "DELETE")
        problem = self.blocker(stack) if is_removal else self.provision(stack)
        if reason := self.faults.get((stack.kind, stack.status)):
            problem = next(iter(self.wanted(stack, stack.values))), reason
        if not problem:
            if is_removal:
                self.remove(stack, list(stack.created))
            self.record(stack, f"{phase}_COMPLETE")
            return
        verb = "DELETE" if is_removal else phase.removesuffix("_ROLLBACK")
        kind = self.wanted(stack, stack.values)[problem[0]][0]
        self.record(stack, f"{verb}_FAILED", problem[0], kind, problem[1])
        self.record(stack, f"{verb}_FAILED", "Bystander", "AWS::IAM::Role", "Resource creation cancelled")
        following = {"CREATE": "ROLLBACK_IN_PROGRESS", "UPDATE": "UPDATE_ROLLBACK_IN_PROGRESS"}
        self.record(stack, following.get(phase, f"{phase}_FAILED"))

    def provision(self, stack):
        """Creates and updates the resources. Returns the logical ID and the reason of a failure."""
        account, wanted = self.account, self.wanted(stack, stack.values)
        new = [name for name in wanted if name not in stack.created]
        if len([name for name in new if name.startswith("Replica")]) > 1:
            return new[-1], "The source DB instance is not in the available state"
        self.remove(stack, [name for name in stack.created if name not in wanted])
        for name, (kind, physical) in wanted.items():
            if kind == DATABASE and name in new and physical in account.databases:
                return name, f"DB instance {physical} already exists"
            stack.created[name] = (kind, physical)
            self.record(stack, "CREATE_COMPLETE" if name in new else "UPDATE_COMPLETE", name, kind)
            protection = stack.values.get("DatabaseProtection", "true")
            logical = stack.values.get("LogicalReplication", "false")
            # CloudFormation changes only what differs between two templates, and ignores drift.
            if kind == DATABASE and (name in new or protection != stack.previous.get("DatabaseProtection", "true")):
                account.databases[physical] = {"DeletionProtection": name == "Primary" and protection == "true"}
            elif kind == DATABASE and logical != stack.previous.get("LogicalReplication", "false"):
                account.databases[physical]["DBParameterGroups"] = [{"ParameterApplyStatus": "pending-reboot"}]
            elif kind == SERVICE and (reason := account.ecs.deploy(stack.values, physical)):
                return name, reason
            elif kind == SECRET and name in new:
                account.put_secret(physical, "generated")
            elif kind == BUCKET and name in new:
                account.buckets[physical] = {}
            elif kind == FILE_SYSTEM and name in new:
                account.file_systems.append((physical, f"gcache-{stack.values['Env']}-raft"))
                account.ecs.has_logs, account.ecs.groups = False, []
        return None

    def blocker(self, stack):
        """The logical ID of a resource that cannot be deleted, and the reason."""
        account, primary = self.account, stack.created.get("Primary")
        if primary and account.databases[primary[1]]["DeletionProtection"]:
            return "Primary", "Cannot delete protected DB Instance"
        if "Cluster" in stack.created and account.ecs.live():
            return "Cluster", "ClusterContainsTasksException"
        return None

    def remove(self, stack, names):
        account = self.account
        for name in names:
            kind, physical = stack.created.pop(name)
            if kind == DATABASE:
                del account.databases[physical]
                account.database_snapshots += [f"final-{stack.serial}"] if name == "Primary" else []
            elif kind == SECRET:
                del account.secrets[physical]
            elif kind == SERVICE:
                account.ecs.delete(physical)

    def reset(self, kind, status):
        """Puts a deployed stack in any state, and removes the later stacks if they could not exist then."""
        stack = next(each for each in self.stacks if each.kind == kind and each.status != "DELETE_COMPLETE")
        is_incomplete = not status.startswith(("UPDATE_", "IMPORT_", "CREATE_COMPLETE"))
        for other in self.stacks[::-1] if is_incomplete else []:
            if stacks.ORDER.index(other.kind) > stacks.ORDER.index(kind):
                self.remove(other, list(other.created))
                other.status = "DELETE_COMPLETE"
        if status in ("REVIEW_IN_PROGRESS", "ROLLBACK_COMPLETE", "DELETE_COMPLETE"):
            self.remove(stack, list(stack.created))
        stack.previous = stack.values
        verb = status.split("_")[0]
        self.record(stack, f"{'CREATE' if verb in ('ROLLBACK', 'REVIEW') else verb}_IN_PROGRESS")
        self.record(stack, status)
        return stack
