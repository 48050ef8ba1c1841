"""Check that the calls of a run are linearizable.

Reading order: ``history`` (records the operations of the clients), ``models`` (say which results are correct),
``search`` (looks for an order that explains them), ``unique_values`` (tells it which orders to try last).
"""
