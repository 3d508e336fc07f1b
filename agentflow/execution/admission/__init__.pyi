from .gate import AdmissionGate as AdmissionGate
